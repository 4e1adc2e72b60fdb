"""Keeps a store from starting empty while its listener still has its data."""

from __future__ import annotations

from revstore.errors import ConfigError, StorageError
from revstore.hookspecs import DEPLOYMENT
from revstore.plugin.listeners import enabled_plugins
from revstore_member.replica.damage.repair_files import RepairFiles
from revstore_member.replica.settings import MemberSettings


def check_embedded_start(settings: MemberSettings) -> None:
    """Check a store that a program opens. Raises: see ``check_no_history``."""
    if not would_start_empty(settings):
        return
    try:
        check_no_history(settings, "call revstore.restore(URL, path) first")
    except ConfigError:
        # Another process may have just created this store, and archived it.
        if would_start_empty(settings):
            raise


def would_start_empty(settings: MemberSettings) -> bool:
    """Return whether a directory has no member, nor the remains of a damaged one."""
    files = RepairFiles.of(settings)
    return files.lacks_member() and not files.is_set_aside()


def check_no_history(settings: MemberSettings, how_to_restore: str) -> None:
    """Call this before an empty store is created. It may wait for the network.

    Raises:
        ConfigError: a listener has recorded a store of this deployment.
        StorageError: a listener cannot tell.
    """
    values = {**settings.listener_flags, DEPLOYMENT: settings.own_deployment()}
    for plugin in enabled_plugins(settings.listener_flags):
        if plugin.restorer is None:
            continue
        try:
            found = plugin.restorer.describe_own(values)
        except StorageError as exc:
            raise StorageError(
                f"{exc}\nthere is no data, and the {plugin.name} may have some, so the "
                f"store does not start empty. Make the {plugin.name} readable; or, if "
                f"this is a new store, start it once without the {plugin.name}"
            ) from exc
        if found:
            raise ConfigError(
                f"there is no data, but the {plugin.name} has some: {found}. To restore "
                f"it, {how_to_restore}. To start an empty store instead, give the "
                f"{plugin.name} a new location"
            )
