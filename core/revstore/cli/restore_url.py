"""Restoring from a plugin's URL, for ``revstore restore`` and ``revstore serve``."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Mapping
from pathlib import Path

import click

from revstore.cli import output
from revstore.common import logs
from revstore.common.file_kinds import wrong_kind
from revstore.errors import ConfigError, UsageError
from revstore.interfaces.listener import History
from revstore.offline.datadir import check_is_new
from revstore.offline.replay import replayed
from revstore.offline.restore import restore_snapshot
from revstore.plugin.listeners import find_restorer, restore_flags
from revstore.plugin.manager import PluginManager
from revstore.redaction import redact
from revstore.replica.settings import MemberSettings
from revstore.replica.startup.bootstrap import initial_members
from revstore.replica.startup.manifest import has_data
from revstore.server import initial_restore

LOG = logs.get(__name__)


def url_flags() -> list[str]:
    """Return the plugins' ``restore`` flags, in the form of ``parse_arguments``."""
    return [name + "=" * bool(flag.metavar) for name, flag in restore_flags().items()]


def backup_file(
    file: Path, options: Mapping[str, str], settings: MemberSettings
) -> Path:
    """Return ``file``, or a backup of the URL that lasts until the command ends."""
    values = {name: options[name] for name in options.keys() & restore_flags()}
    if "url" not in options:
        if re.search(r"\w[:;]/", str(file)) and not file.exists():
            raise UsageError(
                f"{file} does not exist; if you meant a URL, write it as SCHEME://..."
            )
        if file.is_dir():
            raise UsageError(wrong_kind(file, "a backup"))
        if values:
            raise UsageError(f"--{min(values)} needs a URL, but {file} is a path")
        return file
    initial_members(settings)
    check_is_new(settings.data_dir)
    url, context = options["url"], click.get_current_context()
    history = find_restorer(url).open(url, {**settings.listener_flags, **values})
    size, hidden = history.size_bytes, not sys.stderr.isatty()
    with click.progressbar(
        length=size,
        label="Replaying",
        file=sys.stderr,
        hidden=hidden,
        item_show_func=lambda status: status or None,
    ) as bar:

        def show(status: str) -> None:
            if hidden and status and status != bar.current_item:
                output.warn(status)
            bar.current_item = redact(status)
            bar.render_progress()

        history.on_status = show
        result = context.with_resource(replayed(history, settings.data_dir, bar.update))
        bar.update(max(size - bar.pos, 0))
    output.warn(*history.warnings)
    click.echo(result.description)
    return result.file


def restore_if_empty(
    settings: MemberSettings, find_peer: Callable[[], int | None] = lambda: None
) -> None:
    """Fill an empty data directory from a listener's history, if it offers one.

    A member of a larger cluster would then serve alone. Its flags may be older than its
    peers, and so may the history; ``find_peer`` returns a peer that is still running.
    """
    plugins = PluginManager()
    for name, restorer in initial_restore.restorers(settings).items():
        consensus = plugins.find("consensus", settings.consensus.name)
        if (
            len(settings.initial_cluster) > 1
            or settings.initial_cluster_state == "existing"
            or consensus.capabilities.external_log
        ):
            raise ConfigError(
                "only a single member with a log of its own can be restored at startup; "
                "in a cluster, an empty member gets its data from the others, and "
                "--auto-membership restores them if all are empty"
            )
        if has_data(settings.data_dir):
            continue
        history = restorer.initial(settings.listener_flags)
        if history is not None and history.had_peers:
            raise _not_alone(f"the {name} is from a cluster of several members")
        if peer := find_peer():
            raise _not_alone(f"member {peer:x} has this member as its peer")
        if history is not None:
            restore_history(history, settings, plugins)


def restore_history(
    history: History, settings: MemberSettings, plugins: PluginManager
) -> None:
    """Create the data directory, whole or not at all. Raises: RevstoreError."""
    source = ",".join(initial_restore.restorers(settings))
    LOG.warn("the data directory is empty; restoring it", source=source)
    with replayed(history, settings.data_dir) as result:
        restore_snapshot(result.file, settings, plugins)
    for warning in history.warnings:
        LOG.warn(warning)
    LOG.warn("restored the data directory", state=result.description)


def _not_alone(evidence: str) -> ConfigError:
    return ConfigError(
        f"only a single member can be restored at startup, but {evidence}. Remove this "
        "member with 'member remove', add it again with 'member add', and start it with "
        "--initial-cluster-state existing instead of --restore-if-empty. If the cluster "
        "has lost its quorum, stop all members and use 'revstore restore'"
    )
