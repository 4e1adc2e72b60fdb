"""Finds the state that a starting member's empty data directory is filled from.

The store's own history comes first. ``--restore-from`` stays in people's flags, so it
applies only while there is no such history.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from revstore.common import logs
from revstore.errors import ConfigError
from revstore.hookspecs import DEPLOYMENT, Restorer
from revstore.interfaces.listener import History
from revstore.plugin.listeners import enabled_plugins
from revstore.plugin.manager import PluginManager
from revstore_member.replica.settings import MemberSettings

LOG = logs.get(__name__)


class Source(NamedTuple):
    """The values of ``--restore-from`` and its flags."""

    location: str
    values: dict[str, object]
    """The options for a URL, named as for ``revstore restore``."""
    bump_revision: int
    """With 0, the store jumps as after any restore."""

    @classmethod
    def of(cls, flags: Mapping[str, Any]) -> Source | None:
        values = {
            "to-time": flags["restore-to-time"],
            "to-revision": flags["restore-to-revision"],
            "timeline": flags["restore-timeline"],
            "archive-key-file": flags["restore-key-file"],
        }
        if not flags["restore-from"]:
            return None
        given: dict[str, object] = {name: v for name, v in values.items() if v}
        return cls(flags["restore-from"], given, flags["restore-bump-revision"])


Restore = Callable[[History | Source, MemberSettings, PluginManager], None]
"""Creates the data directory. The command line supplies it, from a higher layer."""


def restorers(settings: MemberSettings) -> dict[str, Restorer]:
    """Return the restorers that the flags switch on, by plugin name."""
    values = settings.listener_flags
    return {
        plugin.name: plugin.restorer
        for plugin in enabled_plugins(values)
        if plugin.restorer is not None and plugin.restorer.wants_initial(values)
    }


def find_history(settings: MemberSettings) -> History | None:
    """Return the first history that a restorer offers. Raises: RevstoreError."""
    values = {**settings.listener_flags, DEPLOYMENT: settings.own_deployment()}
    for restorer in restorers(settings).values():
        if (history := restorer.initial(values)) is not None:
            return history
    return None


def find_start(
    settings: MemberSettings, source: Source | None
) -> History | Source | None:
    """Return what a new store starts from; None if it is empty. Raises: RevstoreError."""
    if source is None:
        return find_history(settings)
    values = settings.listener_flags
    for plugin in enabled_plugins(values):
        if plugin.restorer is None or not plugin.restorer.has_history(values):
            continue
        if (history := find_history(settings)) is None:
            raise ConfigError(
                f"there is no data, but the {plugin.name} has some, which may be newer "
                "than that of --restore-from. To restore it, add --restore-if-empty; to "
                f"start from --restore-from again, give --{plugin.name} a new location"
            )
        LOG.warn(f"ignoring --restore-from, because the {plugin.name} has data")
        return history
    return source
