"""Finds the history that a starting member's empty data directory is filled from."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import Restorer
from revstore.interfaces.listener import History
from revstore.plugin.listeners import enabled_plugins
from revstore.plugin.manager import PluginManager
from revstore.replica.settings import MemberSettings

Restore = Callable[[History, MemberSettings, PluginManager], None]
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
    for restorer in restorers(settings).values():
        if (history := restorer.initial(settings.listener_flags)) is not None:
            return history
    return None
