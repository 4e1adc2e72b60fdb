"""Registers the archive (continuous backup) with revstore's public plugin hooks.

It adds a listener that uploads a member's changes, a ``Restorer`` that reads them back,
and the command ``revstore archive``. ``values`` maps flag names to their values, and
may have the member's ``Deployment`` under the key ``DEPLOYMENT``.

Every start loads this module, so the rest of the package is imported only when needed.

``__init__.py`` has an overview, and defines the terms.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from revstore.errors import ConfigError
from revstore.hookspecs import (
    DEPLOYMENT,
    CommandPlugin,
    ListenerPlugin,
    PluginFlag,
    Restorer,
    hookimpl,
)
from revstore.interfaces.listener import History, Listener
from revstore.interfaces.plugin_tools import get_logger

LOG = get_logger(__name__)

SCHEMES = ("file", "s3", "gs", "az")

SERVER_FLAGS = {
    "archive": PluginFlag(
        "URL", "Back up continuously to a file://, s3://, gs:// or az:// URL."
    ),
    "archive-key-file": PluginFlag(
        "FILE", "Encrypt the archive with this age identity file."
    ),
    "archive-allow-plaintext": PluginFlag(
        "", "Continue an encrypted archive without a key."
    ),
    "archive-retention": PluginFlag(
        "DURATION", "Keep this much of the past restorable; by default, all of it."
    ),
    "archive-interval": PluginFlag(
        "DURATION", "Minimum time between uploads of changes; 1s by default."
    ),
    "archive-base-interval": PluginFlag(
        "DURATION", "Time between base backups of a changing store; 24h by default."
    ),
    "archive-check-interval": PluginFlag(
        "DURATION", "Time between checks that the archive restores; 10m by default."
    ),
    "archive-close-timeout": PluginFlag(
        "DURATION", "Time allowed for the last uploads at shutdown; 5s by default."
    ),
    "restore-if-empty": PluginFlag(
        "",
        "Restore an empty single member from the archive, or with auto-membership an "
        "empty cluster.",
    ),
}
RESTORE_FLAGS = {
    "to-revision": PluginFlag("N", "Restore an archive to just after revision N."),
    "to-time": PluginFlag(
        "TIME", "Restore an archive to a time, such as '2026-12-24 09:30Z' or '5m ago'."
    ),
    "timeline": PluginFlag("ID", "Use this timeline; see 'revstore archive list'."),
    "archive-key-file": PluginFlag("FILE", "Decrypt with this age identity file."),
}


def make_archiver(values: Mapping[str, Any]) -> Listener:
    """Return the listener for a member with ``--archive``."""
    from revstore_archive.archiver import Archiver
    from revstore_archive.options import parse_options

    return Archiver(parse_options(values))


def open_history(url: str, values: Mapping[str, Any]) -> History:
    """Plan a restore from a URL, as for ``revstore restore``."""
    from revstore_archive.history import ArchivedHistory

    return ArchivedHistory(url, values)


def wants_initial(values: Mapping[str, Any]) -> bool:
    """Return whether an empty member should restore itself from its archive."""
    from revstore_archive.options import parse_switch

    return parse_switch(values, "restore-if-empty")


def has_history(values: Mapping[str, Any]) -> bool:
    """Return whether the member's archive has any store's data.

    False lets the member start as a new, empty store, which would hide a mistyped URL
    or an unmounted file system. So a URL that looks wrong raises ConfigError instead.
    """
    from revstore_archive.catalog import is_empty
    from revstore_archive.options import open_archive
    from revstore_archive.retry import status_logger
    from revstore_archive.selection import archives_below

    archive = open_archive(values["archive"], values, status_logger())
    if not is_empty(archive):
        return True
    if archive.bucket.is_absent():
        raise ConfigError(
            f"archive: {archive.url} does not exist, so the member does not "
            "start empty; check the URL, and that its file system is mounted, or create "
            "the directory if this is a new store"
        )
    if hint := archives_below(archive):
        raise ConfigError(
            f"archive: there is no archive at {archive.url}; {hint} Give a new "
            "store a folder of its own"
        )
    return False


def describe_own(values: Mapping[str, Any]) -> str:
    """Describe the newest data of this member's deployment in the archive, or return "".

    If there is such data and the member is empty, it has probably lost its disk. The
    caller then refuses to start an empty store, and shows this text in the error.
    """
    from revstore_archive.catalog import is_empty, read_timeline, timeline_names
    from revstore_archive.deployments import own_spans
    from revstore_archive.options import open_archive
    from revstore_archive.retry import status_logger

    archive = open_archive(values["archive"], values, status_logger())
    names = [] if is_empty(archive) else timeline_names(archive)
    spans = [span for name in names for span in read_timeline(archive, name)]
    if not (own := own_spans(spans, values[DEPLOYMENT])):
        return ""
    moments = own[-1].moments()
    reached = f", up to {moments[-1]}" if moments else ""
    return f"timeline {own[-1].timeline} in {archive.url}{reached}"


def initial_history(values: Mapping[str, Any]) -> History | None:
    """Plan the restore for ``--restore-if-empty``, or return None for a new store."""
    from revstore_archive.history import ArchivedHistory
    from revstore_archive.options import open_archive

    if has_history(values):
        return ArchivedHistory(values["archive"], values, is_automatic=True)
    LOG.warn(
        "nothing to restore, so this is a new store; if that is unexpected, check the "
        "URL, and that its file system is mounted",
        url=open_archive(values["archive"], values).url,
    )
    return None


@hookimpl
def revstore_register_listener(register: Callable[[ListenerPlugin], None]) -> None:
    restorer = Restorer(
        schemes=SCHEMES,
        open=open_history,
        flags=RESTORE_FLAGS,
        wants_initial=wants_initial,
        initial=initial_history,
        has_history=has_history,
        describe_own=describe_own,
    )
    register(
        ListenerPlugin(
            name="archive", flags=SERVER_FLAGS, factory=make_archiver, restorer=restorer
        )
    )


@hookimpl
def revstore_register_command(register: Callable[[CommandPlugin], None]) -> None:
    register(
        CommandPlugin(
            name="archive",
            summary="List and verify continuous backups.",
            target="revstore_archive.commands:archive",
        )
    )
