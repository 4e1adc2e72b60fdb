"""Fills a starting member's empty data directory from a listener's history."""

from __future__ import annotations

from revstore.common import logs
from revstore.hookspecs import Restorer
from revstore.interfaces.listener import History
from revstore.plugin.listeners import enabled_plugins
from revstore.plugin.manager import PluginManager
from revstore.replica.settings import MemberSettings

LOG = logs.get(__name__)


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


def restore(history: History, settings: MemberSettings, plugins: PluginManager) -> None:
    """Create the data directory, whole or not at all. Raises: RevstoreError."""
    from revstore.offline.replay import replayed
    from revstore.offline.restore import restore_snapshot

    source = ",".join(restorers(settings))
    LOG.warn("the data directory is empty; restoring it", source=source)
    with replayed(history, settings.data_dir) as result:
        restore_snapshot(result.file, settings, plugins)
    for warning in history.warnings:
        LOG.warn(warning)
    LOG.warn("restored the data directory", state=result.description)
