"""The command ``revstore archive``: ``list``, ``verify`` and ``keygen``.

This module parses and prints, and ``inspection.py`` does the work. A *timeline* is one
store's history in the archive, and a *span* is a section of it without gaps. A *base*
is a full backup, on which a restore replays the later changes.

The docstrings of the commands are their help texts.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path

import click
from click.decorators import pass_meta_key

from revstore.errors import CorruptionError, StorageError, UsageError
from revstore.interfaces.command import TOOLS_KEY, CommandTools
from revstore.interfaces.plugin_tools import format_seconds, split_url, sync_file
from revstore_archive.catalog import Moment, Span
from revstore_archive.deployment_choice import deployment_warnings
from revstore_archive.deployments import deployments_of
from revstore_archive.inspection import Range, list_ranges, verify_span
from revstore_archive.keys import new_key
from revstore_archive.options import open_archive
from revstore_archive.retry import status_logger
from revstore_archive.selection import ambiguities, read_spans
from revstore_archive.times import format_time, now_us

_COLUMNS = (
    "TIMELINE",
    "FROM REVISION",
    "FROM TIME",
    "TO REVISION",
    "TO TIME",
    "BASES",
    "DEPLOYMENT",
)
_NOTHING = "no moment can be restored"
_url = click.argument("url", envvar="REVSTORE_ARCHIVE")
_timeline = click.option("--timeline", metavar="ID", default="", help="Only this one.")


class _Group(click.Group):
    """Keeps a URL's credentials out of click's usage errors, which quote arguments."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        for argument in args:
            split_url(argument)  # This registers its secrets for redaction.
        return super().parse_args(ctx, args)


@click.group(cls=_Group)
def archive() -> None:
    """List and verify the continuous backups of 'revstore serve --archive URL'."""


@archive.command("list")
@_url
@_timeline
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@pass_meta_key(TOOLS_KEY)
def list_command(tools: CommandTools, url: str, timeline: str, as_json: bool) -> None:
    """Show the spans that can be restored.

    Between two rows of one timeline there is a gap. No key is needed.
    """
    source = open_archive(url, {}, _reporter(tools))
    ranges: list[Range] = []
    problems: list[str] = []
    spans = read_spans(source, timeline)
    for span in spans:
        problems += span.problems
        ranges += list_ranges(source, span, problems)
    tokens = {
        name: owner.token for name, owner in deployments_of(spans).items() if owner
    }
    rows = [
        (
            r.timeline,
            *_cells(r.first),
            *_cells(r.last),
            r.bases,
            tokens.get(r.timeline, ""),
        )
        for r in ranges
    ]
    keys = [column.lower().replace(" ", "_") for column in _COLUMNS]
    document = [dict(zip(keys, row, strict=True)) for row in rows]
    lines = [*tools.table(_COLUMNS, rows), *_gaps(ranges), _newest(ranges)]
    tools.result(as_json, document, lines)
    tools.warn(
        *dict.fromkeys(problems), *ambiguities(spans), *deployment_warnings(spans)
    )


def _reporter(tools: CommandTools) -> Callable[[str], None]:
    return status_logger(tools.warn)


def _newest(ranges: list[Range]) -> str:
    if not ranges:
        return _NOTHING
    moment = ranges[-1].last
    age = format_seconds(max(now_us() - moment.time_us, 0) // 10**6)
    return (
        f"the newest restorable revision is {moment.position.revision}, from {age} ago"
    )


def _cells(moment: Moment) -> tuple[int, str]:
    return moment.position.revision, format_time(moment.time_us)


def _gaps(ranges: list[Range]) -> Iterator[str]:
    """Yield a line for each period between two ranges of one store."""
    for before, after in pairwise(ranges):
        # A gap usually lies within a timeline. But after a long outage of the bucket, a
        # new leader may not recognize the timeline, and starts another with the same
        # ``family`` ID. A restored store does the same, and that is no gap. The log
        # index tells the two apart: it goes on under a new leader, but a restore resets
        # it.
        is_same_family = before.family and before.family == after.family
        has_log_gone_on = after.first.position.index > before.last.position.index
        is_same_store = is_same_family and has_log_gone_on
        if before.timeline == after.timeline or is_same_store:
            yield f"gap in {after.timeline}: between {before.last} and {after.first}"


@archive.command()
@_url
@_timeline
@click.option(
    "--archive-key-file",
    metavar="FILE",
    envvar="REVSTORE_ARCHIVE_KEY_FILE",
    help="Decrypt with this age identity file.",
)
@pass_meta_key(TOOLS_KEY)
def verify(
    tools: CommandTools, url: str, timeline: str, archive_key_file: str | None
) -> None:
    """Restore every span into a temporary directory, and compare hashes.

    The exit code is 1 if there is a problem. TMPDIR sets the directory.
    """
    source = open_archive(url, {"archive-key-file": archive_key_file}, _reporter(tools))
    spans = read_spans(source, timeline)
    problems = [problem for span in spans for problem in span.problems]
    newest = _NOTHING
    with tools.scratch_store() as (store, scratch):
        for span in spans:
            if not span.has_base:
                text = f"{source.url}/{span.name} has no complete base backup"
                if _needs_base(span, spans):
                    problems.append(text)
                else:
                    tools.warn(text)
            for reached, hashes, problem in verify_span(source, span, store, scratch):
                if problem:
                    problems.append(problem)
                if reached is not None:
                    newest = f"the newest moment that can be restored is {reached}"
                if hashes is not None:
                    click.echo(f"{span.name}: ok up to {reached}, HashKV {hashes.kv}")
    tools.warn(*ambiguities(spans), *deployment_warnings(spans))
    if not problems and newest == _NOTHING:
        raise StorageError("every base backup has expired meanwhile; verify again")
    if problems:
        raise CorruptionError("\n".join([*dict.fromkeys(problems), newest]))
    click.echo(f"{source.url} is intact; {newest}")


def _needs_base(span: Span, spans: list[Span]) -> bool:
    """Return whether it is an error that a span has no base backup of its own."""
    # The store began empty, or with a state that this archive has. A restore can
    # rebuild that state, and so needs no backup.
    if any(base.is_stand_in for base in span.bases):
        return False
    # If another span follows, this one was abandoned before its base was complete, and
    # is just part of a gap.
    same_timeline = [each for each in spans if each.timeline == span.timeline]
    return span is same_timeline[-1]


@archive.command()
@click.argument("file", type=click.Path(path_type=Path))
def keygen(file: Path) -> None:
    """Create a key file for --archive-key-file."""
    text = new_key()
    try:
        handle = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        raise UsageError(f"{file} exists; an archive may need the key in it") from None
    with open(handle, "w") as key_file:
        key_file.write(text)
        key_file.flush()
        sync_file(handle)
    click.echo(f"wrote {file}; keep a copy elsewhere, since a restore needs it")
