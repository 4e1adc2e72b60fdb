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
from revstore.common.paths import absolute_path
from revstore.common.url_secrets import split_url
from revstore.errors import ConfigError, StorageError, UsageError
from revstore.hookspecs import DEPLOYMENT
from revstore.interfaces.listener import DEFAULT_TOKEN, History
from revstore.plugin.listeners import find_restorer, restore_flags
from revstore.plugin.manager import PluginManager
from revstore.redaction import redact
from revstore_commands.offline.datadir import check_is_new
from revstore_commands.offline.replay import Replayed, replayed
from revstore_commands.offline.restore import JUMP, Revisions, restore_snapshot
from revstore_member.replica.damage.repair_files import is_set_aside
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.bootstrap import make_layers
from revstore_member.replica.startup.manifest import has_data
from revstore_member.replica.startup.start import initial_members
from revstore_member.server import initial_restore
from revstore_member.server.initial_restore import Source

LOG = logs.get(__name__)

_COMMAND_FLAG = r"(--(?:archive-)?(key-file|timeline|to-time|to-revision))\b"


def url_flags() -> list[str]:
    """Return the plugins' ``restore`` flags, in the form of ``parse_arguments``."""
    return [name + "=" * bool(flag.metavar) for name, flag in restore_flags().items()]


def backup_file(
    file: Path, options: Mapping[str, str], settings: MemberSettings
) -> Replayed:
    """Return ``file``, or a backup of the URL that lasts until the command ends."""
    values: dict[str, object] = {
        name: options[name] for name in options.keys() & restore_flags()
    }
    if "url" not in options:
        _check_is_no_url(file)
        if values:
            raise UsageError(f"--{min(values)} needs a URL, but {file} is a path")
        return Replayed(file)
    initial_members(settings)
    check_is_new(settings.data_dir)
    url, context = options["url"], click.get_current_context()
    values |= _named_deployment(settings)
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
        layers = make_layers(PluginManager(), settings.layers)
        result = context.with_resource(
            replayed(history, settings.data_dir, bar.update, layers)
        )
        bar.update(max(size - bar.pos, 0))
    output.warn(*history.warnings)
    click.echo(result.description)
    return result


def restore_if_empty(
    settings: MemberSettings,
    find_peer: Callable[[], int | None] = lambda: None,
    source: Source | None = None,
) -> None:
    """Fill an empty data directory from a listener's history, or else from ``source``.

    A member of a larger cluster would then serve alone. Its flags may be older than its
    peers, and so may the history; ``find_peer`` returns a peer that is still running.
    """
    plugins = PluginManager()
    if names := list(initial_restore.restorers(settings)):
        _check_is_single(settings, plugins)
    elif source is None or _has_other_start(settings):
        return
    elif len(settings.initial_cluster) > 1:
        raise ConfigError(
            "--restore-from needs --auto-membership in a cluster of several members, "
            "because only then can this member tell whether the others have data. Add "
            "that flag, or remove --restore-from and run 'revstore restore' on each member"
        )
    if has_data(settings.data_dir):
        return
    start = initial_restore.find_start(settings, source)
    if isinstance(start, History) and start.had_peers:
        raise _not_alone(f"the {names[0]} is from a cluster of several members")
    if peer := find_peer():
        raise _not_alone(f"member {peer:x} has this member as its peer")
    if start is not None:
        restore_history(start, settings, plugins)


def restore_history(
    history: History | Source, settings: MemberSettings, plugins: PluginManager
) -> None:
    """Create the data directory, whole or not at all. Raises: RevstoreError."""
    if isinstance(history, Source):
        _restore_source(history, settings, plugins)
        return
    names = ",".join(initial_restore.restorers(settings))
    LOG.warn("the data directory is empty; restoring it", source=names)
    _replay(history, settings, plugins, JUMP)


def _check_is_single(settings: MemberSettings, plugins: PluginManager) -> None:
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


def _has_other_start(settings: MemberSettings) -> bool:
    """Return whether a member has data, or gets it by joining or by a repair."""
    return (
        has_data(settings.data_dir)
        or settings.initial_cluster_state == "existing"
        or is_set_aside(settings.data_dir)
    )


def _restore_source(
    source: Source, settings: MemberSettings, plugins: PluginManager
) -> None:
    location = source.location
    revisions = Revisions(bump=source.bump_revision)
    url = split_url(location)
    shown = url.public if url else location
    LOG.warn("the data directory is empty; restoring it", source=shown)
    try:
        if url is None:
            file = absolute_path(location)
            _check_is_no_url(file)
            result = restore_snapshot(file, settings, plugins, revisions=revisions)
            LOG.warn("restored the data directory", revision=result.revision)
        else:
            values = source.values | _named_deployment(settings)
            history = find_restorer(location).open(location, values)
            _replay(history, settings, plugins, revisions)
    except (ConfigError, StorageError, UsageError) as exc:
        lines = [f"--restore-from failed, so the member does not start: {exc}"]
        # The messages are those of 'revstore restore', which has other flags.
        for flag, name in dict(re.findall(_COMMAND_FLAG, f"{exc}")).items():
            lines.append(f"for a server, {flag} is --restore-{name}")
        exc.args = ("\n".join(lines),)
        raise


def _replay(
    history: History,
    settings: MemberSettings,
    plugins: PluginManager,
    revisions: Revisions,
) -> None:
    layers = make_layers(plugins, settings.layers)
    with replayed(history, settings.data_dir, layers=layers) as result:
        built = restore_snapshot(
            result.file,
            settings,
            plugins,
            revisions=revisions,
            note=result.note,
            file_layers=result.layers,
        )
    for warning in history.warnings:
        LOG.warn(warning)
    LOG.warn(
        "restored the data directory", state=result.description, revision=built.revision
    )


def _named_deployment(settings: MemberSettings) -> dict[str, object]:
    """The default token chooses no deployment, because a drill may have it too."""
    deployment = settings.own_deployment()
    return {} if deployment.token == DEFAULT_TOKEN else {DEPLOYMENT: deployment}


def _check_is_no_url(file: Path) -> None:
    """Explain a path that is probably a mistyped URL, or an archive's directory."""
    if re.search(r"\w[:;]/", str(file)) and not file.exists():
        raise UsageError(
            f"{file} does not exist; if you meant a URL, write it as SCHEME://..."
        )
    if file.is_dir():
        raise UsageError(wrong_kind(file, "a backup"))


def _not_alone(evidence: str) -> ConfigError:
    return ConfigError(
        f"only a single member can be restored at startup, but {evidence}. Remove this "
        "member with 'member remove', add it again with 'member add', and start it with "
        "--initial-cluster-state existing instead of --restore-if-empty. If the cluster "
        "has lost its quorum, stop all members and use 'revstore restore'"
    )
