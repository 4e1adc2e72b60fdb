"""``revstore check``, which verifies a data directory or a backup."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
import msgspec

from revstore.cli import output
from revstore.cli.output import bytes_fields
from revstore.common.file_kinds import UNKNOWN_KIND, file_kind
from revstore.common.paths import absolute_path
from revstore.plugin.manager import PluginManager
from revstore_commands.offline import check as checking
from revstore_commands.offline.commands.restore import parse_arguments
from revstore_commands.offline.commands.source import (
    Flags,
    Side,
    source_config,
    source_options,
    source_settings,
    split_flags,
    warn_of_other_directory,
)
from revstore_commands.offline.salvage import Salvage, salvage
from revstore_member.backup.file import is_bare
from revstore_member.replica.settings import MemberSettings
from revstore_member.server.config.command import RAW_ARGUMENTS
from revstore_member.server.config.load import load_config
from revstore_member.server.member_settings import member_settings

PROBLEMS_SHOWN_MAX = 50
_STEPS = 1000

_CHECK_HELP = """\
Usage: revstore check DIRECTORY|BACKUP [--json] [--salvage NEW_DIR] [SERVE FLAGS]

  Verify a stopped member's data directory, or a backup file, without changing it.
  The exit status is 0 if it is intact, and 1 if it is damaged or cannot be checked.

  If the member runs with --wal-dir or with plugin options, pass the same flags or
  --config.

Options:
  --json             Print JSON.
  --salvage NEW_DIR  Also save what is readable as a new single-member cluster, and list
                     what is lost. It keeps the backend, unless another is set."""


@click.command(context_settings=RAW_ARGUMENTS)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def check(arguments: tuple[str, ...]) -> int:
    """Verify a data directory or a backup."""
    path, options, flags = parse_arguments(
        arguments, ("json", "salvage="), "DIRECTORY or BACKUP", _CHECK_HELP
    )
    saved = None
    if "salvage" in options:
        saved = _salvage(path, absolute_path(options["salvage"]), flags)
        output.warn(*saved.result.warnings)
        report = saved.report
    else:
        source = source_options(source_settings(path, flags))
        with _progress("Checking") as progress:
            report = checking.check(path, PluginManager(), source, progress)
    lines = map(_escape, _lines(path, report, saved))
    output.result("json" in options, _document(path, report, saved), lines)
    return output.FAILURE if report.problems else output.OK


def _salvage(path: Path, target: Path, flags: Flags) -> Salvage:
    old_side = new_side = Side(flags)
    if path.is_dir():
        # The flags are the old member's, whose directory outranks their profile.
        old_side, new_side = split_flags(path, flags, follows_profile=False)
    source = source_options(member_settings(source_config(path, *old_side)))
    loaded = load_config(*new_side)
    output.warn(*loaded.warnings)
    warn_of_other_directory(path, loaded)
    if len(loaded.config.initial_cluster) > 1:
        output.warn("initial-cluster has no effect: a salvage creates a single member")
    new = msgspec.structs.replace(member_settings(loaded), data_dir=target)
    with _progress("Salvaging") as progress:
        return salvage(path, new, PluginManager(), source, progress)


def _serve_command(settings: MemberSettings) -> str:
    """Return a command with the settings that the new directory has recorded."""
    words = ["revstore", "serve", "--data-dir", str(settings.data_dir)]
    words += ["--backend", settings.backend.name]
    defaults = MemberSettings(data_dir=settings.data_dir)
    if settings.name != defaults.name:
        words += ["--name", settings.name]
    if settings.peer_urls != defaults.peer_urls:
        words += ["--initial-advertise-peer-urls", ",".join(settings.peer_urls)]
    if settings.layers:
        words += ["--layer", ",".join(layer.name for layer in settings.layers)]
    for layer in settings.layers:
        shown = PluginManager().redact_options("layer", layer.name, layer.options)
        words += [f"--set={layer.name}.{name}={value}" for name, value in shown.items()]
    if settings.wal_dir is not None:
        words += ["--wal-dir", str(settings.wal_dir)]
    return shlex.join(words)


@contextmanager
def _progress(label: str) -> Iterator[checking.OnProgress]:
    """Show a progress bar on a terminal."""
    if not sys.stderr.isatty():
        yield checking.no_progress
        return
    with click.progressbar(length=_STEPS, label=label, file=sys.stderr) as bar:

        def show(done: float) -> None:
            if (steps := int(done * _STEPS) - bar.pos) > 0:
                bar.update(steps)

        yield show


def _lines(path: Path, report: checking.Report, saved: Salvage | None) -> Iterator[str]:
    yield from report.problems[:PROBLEMS_SHOWN_MAX]
    if (hidden := len(report.problems) - PROBLEMS_SHOWN_MAX) > 0:
        yield f"... and {hidden} more problems; --json lists all"
    for key in report.damaged_keys:
        yield f"damaged key: {repr(key)[1:]}"
    if report.has_old_rows:
        yield "rows from an older release have no checksums; their values are not verified"
    verdict = "is damaged" if report.problems else "is intact"
    if path.is_file() and len(report.problems) == 1:
        if file_kind(path) == UNKNOWN_KIND:
            verdict = "is of an unknown kind, or its beginning is destroyed"
        elif report.revision and is_bare(path):
            verdict = "is well-formed, but cannot be verified"
    yield f"{path} {verdict}: {report.keys} readable keys at revision {report.revision}"
    if saved is not None:
        yield from (f"salvage: {loss}" for loss in saved.losses)
        pending = saved.result.entries
        yield (
            f"saved revision {saved.result.revision} and {pending} later requests"
            f"{'' if saved.losses else ', without loss'}; start it with: "
            f"{_serve_command(saved.settings)}"
        )
    elif report.problems:
        yield "restore a backup, or save what is readable with --salvage NEW_DIR"


def _escape(line: str) -> str:
    """Keep stored bytes from controlling the terminal."""
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in line)


def _document(path: Path, report: checking.Report, saved: Salvage | None) -> Any:
    document = {
        "path": str(path),
        "intact": not report.problems,
        "revision": report.revision,
        "keys": report.keys,
        "has_old_rows": report.has_old_rows,
        "problems": report.problems,
        "damaged_keys": [bytes_fields("key", key) for key in report.damaged_keys],
    }
    if saved is not None:
        document["salvage"] = {
            "data_dir": str(saved.settings.data_dir),
            "backend": saved.settings.backend.name,
            "revision": saved.result.revision,
            "later_requests": saved.result.entries,
            "losses": saved.losses,
        }
    return document
