"""``revstore restore`` and ``revstore migrate``, which create data directories.

Both accept the ``revstore serve`` flags, because the directory depends on them.
"""

from __future__ import annotations

import atexit
import gc
import itertools
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import click
import msgspec

from revstore.cli import output
from revstore.common.paths import absolute_path
from revstore.common.url_secrets import split_url
from revstore.errors import UsageError
from revstore.plugin.listeners import flags_help, restore_flags
from revstore.plugin.manager import PluginManager
from revstore_commands.offline.commands.restore_url import backup_file, url_flags
from revstore_commands.offline.commands.source import (
    Flags,
    source_config,
    source_options,
    split_flags,
)
from revstore_commands.offline.datadir import BuildResult
from revstore_commands.offline.migrate import migrate as migrate_directory
from revstore_commands.offline.restore import Revisions, restore_snapshot
from revstore_commands.offline.restore_external import restore_to_external_log
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.manifest import has_data, read_manifest
from revstore_member.replica.startup.stopped_member import NO_OPTIONS, SourceOptions
from revstore_member.server.config.command import RAW_ARGUMENTS, ServerFlagsCommand
from revstore_member.server.config.formats import Format, parse_value
from revstore_member.server.config.load import LoadedConfig, load_config
from revstore_member.server.config.parser import is_switch, parse_flags
from revstore_member.server.member_settings import member_settings

_RESTORE_HELP = """\
Usage: revstore restore FILE|URL --data-dir DIRECTORY [SERVE FLAGS]

  Create a data directory from a revstore or etcd snapshot. The member starts a new
  cluster. To restore a multi-member cluster, run this on every member with the same
  FILE and --initial-cluster, but a unique --name and --initial-advertise-peer-urls.
  All must print the same cluster ID; it differs if they got different states.
  If --consensus has an external log, run this once: it also creates the store there.
  A URL names a history that a listener plugin has recorded.

  At its first start, the store's revision jumps above all that clients may have seen.
  The restored history stays readable, and the skipped revisions count as compacted.

  Accepts all 'revstore serve' flags. Start the member with the same flags.

Options:
  --skip-hash-check    Accept a database file from a stopped etcd's data directory,
                       which has no checksum.
  --exact-revisions    Go on from the restored revision, as etcdutl does. Clients of
                       the old cluster can then miss changes.
  --bump-revision N    Add exactly N to the revision instead of jumping. Requires
                       --mark-compacted.
  --mark-compacted     Mark the history as compacted, so that watches restart."""

_MIGRATE_HELP = """\
Usage: revstore migrate DIRECTORY --data-dir NEW [SERVE FLAGS]

  Convert a stopped etcd or revstore member's data directory to any backend.
  The member keeps its IDs, its cluster and its data. The old directory is not changed.
  A revstore member also keeps its backend and its log plugin, unless others are set.
  To migrate an etcd cluster, stop all members first.

  Accepts all 'revstore serve' flags. Start the member with the same flags.

Options:
  --from-wal-dir DIR   The old member's write-ahead log, if it is outside DIRECTORY.
  --from-config FILE   The old member's configuration, for its plugin options. By default
                       they are taken from --set and --config."""


@click.command(cls=ServerFlagsCommand, context_settings=RAW_ARGUMENTS)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def restore(arguments: tuple[str, ...]) -> None:
    """Create a data directory from a snapshot."""
    command_flags = (
        "skip-hash-check",
        "exact-revisions",
        "bump-revision=",
        "mark-compacted",
    )
    help_text = _RESTORE_HELP + flags_help(restore_flags())
    path, options, flags = parse_arguments(
        arguments, (*command_flags, *url_flags()), "FILE", help_text
    )
    settings = member_settings(_load_new_config(flags))
    revisions = _parse_revisions(options)
    backup = backup_file(path, options, settings)
    passes = 1 if "skip-hash-check" in options else 2
    plugins = PluginManager()
    consensus = plugins.find("consensus", settings.consensus.name)
    is_external = consensus.capabilities.external_log
    with _progress(backup.file, "Restoring", passes) as progress:
        result = (restore_to_external_log if is_external else restore_snapshot)(
            backup.file,
            settings,
            plugins,
            skip_hash_check="skip-hash-check" in options,
            revisions=revisions,
            note=backup.note,
            file_layers=backup.layers,
            progress=progress,
        )
    _report(settings, result, jumps=revisions.jumps and not is_external)
    # Every file is closed, so the slow garbage collection at exit has no purpose.
    atexit.register(gc.freeze)


@click.command(cls=ServerFlagsCommand, context_settings=RAW_ARGUMENTS)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def migrate(arguments: tuple[str, ...]) -> None:
    """Convert a data directory from etcd or another backend."""
    command_flags = ("from-wal-dir=", "from-config=")
    path, options, flags = parse_arguments(
        arguments, command_flags, "DIRECTORY", _MIGRATE_HELP
    )
    if has_data(path):
        source, settings = _plan_copy(path, options, flags)
    elif "from-config" in options:
        raise UsageError(f"--from-config needs a revstore directory, not {path}")
    else:
        source, settings = NO_OPTIONS, member_settings(_load_new_config(flags))
    wal_dir = options.get("from-wal-dir")
    with _progress(path / "member" / "snap" / "db", "Migrating", 1) as progress:
        result = migrate_directory(
            path,
            settings,
            PluginManager(),
            wal_dir=absolute_path(wal_dir) if wal_dir else None,
            progress=progress,
            options=source,
        )
    _report(settings, result)


def _plan_copy(
    path: Path, options: Mapping[str, str], flags: Flags
) -> tuple[SourceOptions, MemberSettings]:
    """Return a revstore member's options, and the settings for its copy."""
    old_side, new_side = split_flags(path, flags, follows_profile=True)
    if "from-config" in options:
        old_config = source_config(
            path, {"config": options["from-config"]}, old_side.environ
        )
        output.warn(*old_config.warnings)
        source = source_options(member_settings(old_config))
    else:
        old = member_settings(source_config(path, *old_side))
        # Its ``wal_dir`` is the copy's.
        source = msgspec.structs.replace(source_options(old), wal_dir=None)
    loaded = _load_new_config(*new_side)
    origin, old_backend = loaded.origins["backend"], read_manifest(path)["backend"]
    if origin.startswith("profile ") and loaded.config.backend != old_backend:
        output.warn(
            f"{origin} changes the backend from {old_backend} to "
            f"{loaded.config.backend}; --backend {old_backend} would keep it"
        )
    return source, member_settings(loaded)


def _load_new_config(
    flags: Flags, environ: Mapping[str, str] | None = None
) -> LoadedConfig:
    """Load the new member's settings; refuse a directory other than the one named."""
    loaded = load_config(flags, environ)
    actual = loaded.config.data_dir
    given = flags.get("data-dir") or actual
    # A repeated flag is a list, whose last value counts.
    named = given if isinstance(given, str) else given[-1]
    if absolute_path(named).resolve() != absolute_path(actual).resolve():
        raise UsageError(
            f"config-file overrides --data-dir {named} with {actual}; set data-dir in "
            "that file, or pass the file as --config, which lets flags override it"
        )
    output.warn(*loaded.warnings)
    return loaded


def parse_arguments(
    arguments: Sequence[str], command_flags: Sequence[str], metavar: str, help_text: str
) -> tuple[Path, dict[str, str], Flags]:
    """Return the path argument, the command's own options and the server's flags.

    As in getopt, a trailing "=" in ``command_flags`` marks a flag that takes a value.
    """
    paths, serve_flags = [], []
    options: dict[str, str] = {}
    remaining = iter(arguments)
    for argument in remaining:
        name, equals, value = argument.lstrip("-").partition("=")
        if not argument.startswith("-"):
            paths.append(argument)
        elif f"{name}=" in command_flags:
            value = value if equals else next(remaining, "")
            if not value:
                raise UsageError(f"--{name} needs a value: --{name}=VALUE")
            if options.get(name, value) != value:
                output.warn(f"--{name} is repeated; only its last value counts")
            options[name] = value
        elif name not in command_flags:
            serve_flags.append(argument)
            if not equals and name != "h" and not is_switch(name):
                serve_flags += itertools.islice(remaining, 1)
        elif not equals or _parse_switch(name, value):
            options[name] = "true"
        else:
            options.pop(name, None)
    flags = parse_flags(serve_flags)
    if "help" in flags:
        click.echo(help_text)
        click.get_current_context().exit()
    if urls := [path for path in paths if split_url(path)]:
        options["url"] = urls[0]
    if len(paths) != 1:
        raise UsageError(f"expected one {metavar}, got {', '.join(paths) or 'none'}")
    return absolute_path(paths[0]), options, flags


def _parse_switch(name: str, value: str) -> bool:
    try:
        return bool(parse_value(Format.BOOLEAN, value))
    except ValueError as exc:
        raise UsageError(f"--{name}: {exc}") from None


def _parse_revisions(options: Mapping[str, str]) -> Revisions:
    text = options.get("bump-revision", "0")
    if not text.isdecimal():
        raise UsageError(f"--bump-revision {text!r} is not a number of revisions")
    if (int(text) > 0) != ("mark-compacted" in options):
        raise UsageError(
            "--bump-revision and --mark-compacted must be used together: skipped "
            "revisions have no history, so they must be marked as compacted"
        )
    revisions = Revisions("exact-revisions" in options, int(text))
    if revisions.is_exact and revisions.bump:
        raise UsageError("use either --exact-revisions or --bump-revision")
    return revisions


@contextmanager
def _progress(path: Path, label: str, passes: int) -> Iterator[Callable[[int], None]]:
    """Show a progress bar on a terminal; the file is read ``passes`` times."""
    size = path.stat().st_size if path.is_file() else 0
    if not size or not sys.stderr.isatty():
        yield lambda done: None
        return
    with click.progressbar(length=passes * size, label=label, file=sys.stderr) as bar:
        yield bar.update
        bar.update(passes * size - bar.pos)


def _report(
    settings: MemberSettings, result: BuildResult, *, jumps: bool = False
) -> None:
    output.warn(*result.warnings)
    pending = f" with {result.entries} pending log entries" if result.entries else ""
    jump = "; its first start raises the revision" if jumps else ""
    click.echo(
        f"{settings.data_dir} is at revision {result.revision}{pending}; member "
        f"{result.identity.member_id:x} of cluster {result.identity.cluster_id:x}, "
        f"backend {settings.backend.name}{jump}"
    )
