"""``revstore ctl history`` and ``diff``."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager
from itertools import zip_longest
from typing import Any

import click

from revstore import KeyValue
from revstore.cli import output
from revstore.cli.output import bytes_fields
from revstore.client.raw import make_span
from revstore.errors import CompactedError, FutureRevisionError, RevstoreError
from revstore.interfaces.plugin_tools import escape, unescape
from revstore_commands.ctl.commands.diff_view import diff_lines, print_lines, summarize
from revstore_commands.ctl.commands.session import Session, command, escaper
from revstore_commands.ctl.commands.value_view import reveal_option
from revstore_commands.ctl.commands.values import Int64Range, format_size, pair_fields
from revstore_commands.ctl.queries.diff import Difference, diff_prefix
from revstore_commands.ctl.queries.history import KeyHistory, key_history
from revstore_commands.ctl.queries.readable import readable_runs
from revstore_commands.ctl.queries.reading import current_revision, revision_bounds
from revstore_commands.ctl.renderers import to_text
from revstore_commands.ctl.rendering import render

PREVIEW_CHARACTERS = 60
_REVISION = Int64Range(0)


@command(None, "history", unbounded=True, stored=True)
@click.argument("key", type=unescape)
@click.option(
    "--limit",
    default=20,
    type=Int64Range(0),
    help="Versions (default: 20; 0: all).",
)
@click.option(
    "--rev",
    default=0,
    type=_REVISION,
    help="Go back from this revision (default: now).",
)
@click.option("--diff", "as_diff", is_flag=True, help="Show what each version changed.")
@reveal_option
async def history(
    session: Session, key: bytes, limit: int, rev: int, as_diff: bool, reveal: bool
) -> None:
    """List the versions of KEY that the store still has, newest first.

    Deletions are listed too. Long values are cut; -w json prints them in full.
    """
    # The change of the last version needs the one before it.
    extra = limit > 0 and not session.as_json
    async with explain_revisions(session, key):
        found = await key_history(
            session.client, key, limit=limit + extra, revision=rev
        )
    shown = found.versions[: limit or None]
    if session.as_json:
        document = {
            **bytes_fields("key", key),
            "revision": found.revision,
            "oldest_revision": found.oldest_revision,
            "more": found.more,
            "versions": [{"change": _change(v), **pair_fields(v)} for v in shown],
        }
        session.print(document)
        return
    if as_diff:
        for pair, previous in zip_longest(shown, found.versions[1:]):
            if pair is not None:
                click.secho(f"revision {pair.mod_revision}: {_change(pair)}", bold=True)
                print_lines(_version_lines(pair, previous, reveal))
    elif shown:
        header = ("REVISION", "CHANGE", "VERSION", "SIZE", "LEASE", "VALUE")
        pairs = zip(shown, [*found.versions[1:], None], strict=False)
        rows = (_row(session, pair, previous, reveal) for pair, previous in pairs)
        session.print(None, *output.table(header, rows))
    if note := _ending(found, shown):
        click.echo(note)
    if not shown and key.endswith(b"/"):
        click.echo("for the keys under a prefix, use 'diff PREFIX --from REV'")


@command(None, "diff", unbounded=True, stored=True)
@click.argument("prefix", type=unescape)
@click.option(
    "--from",
    "first",
    required=True,
    type=Int64Range(1),
    metavar="REV",
    help="The old revision.",
)
@click.option(
    "--to",
    "last",
    default=0,
    type=_REVISION,
    metavar="REV",
    help="The new revision (default: current).",
)
@click.option("--keys-only", is_flag=True, help="List the keys without their changes.")
@reveal_option
async def diff(
    session: Session,
    prefix: bytes,
    first: int,
    last: int,
    keys_only: bool,
    reveal: bool,
) -> None:
    """Show the keys under PREFIX that were added, removed or changed.

    Text, JSON, Kubernetes objects and gzip are shown as unified diffs. With -w json,
    each key is printed on one line.
    """
    client, counts = session.client, Counter[str]()
    last = last or await current_revision(client, make_span(None, prefix, None, None))
    differences = diff_prefix(client, prefix, first, last)
    async with explain_revisions(session, prefix), aclosing(differences):
        async for difference in differences:
            counts[difference.kind] += 1
            if session.as_json:
                click.echo(json.dumps(_fields(difference, keys_only)))
                continue
            key = escaper(session.flags)(difference.key)
            click.secho(f"{difference.kind} {key}", bold=True)
            if not keys_only:
                old, new = difference.old, difference.new
                lines = diff_lines(difference.key, old, new, reveal)
                # A slow renderer must not stall the streams that are being read.
                print_lines(await asyncio.to_thread(list, lines))
    if not session.as_json:
        totals = (f"{counts[kind]} {kind}" for kind in ("added", "removed", "changed"))
        click.echo(f"revision {first} to {last}: {', '.join(totals)}")


@asynccontextmanager
async def explain_revisions(session: Session, key: bytes) -> AsyncIterator[None]:
    """Add the readable revisions to an error about a revision."""
    try:
        yield
    except (CompactedError, FutureRevisionError) as error:
        client, span = session.client, (key or b"\0", b"")
        runs = await readable_runs(client, span, *await revision_bounds(client, span))
        readable = " and ".join(f"{run[0]} to {run[-1]}" for run in runs)
        text = f"{error.message}; revisions {readable} can be read"
        raise RevstoreError(text) from error


def _change(pair: KeyValue) -> str:
    return {0: "deleted", 1: "created"}.get(pair.version, "updated")


def _row(
    session: Session, pair: KeyValue, previous: KeyValue | None, reveal: bool
) -> tuple[object, ...]:
    if not pair.version:
        return pair.mod_revision, _change(pair), "-", "-", "-", ""
    shown = None if session.flags.hex else render(pair.key, pair.value, reveal=reveal)
    if shown is None or not (shown.has_hidden or to_text(pair.value) is None):
        preview = escaper(session.flags)(pair.value[: 4 * PREVIEW_CHARACTERS + 4])
    else:
        text = shown.text
        if shown.format.endswith("kubernetes") and previous and previous.version:
            text = summarize(previous, pair, reveal) or text
        words = text.split(maxsplit=PREVIEW_CHARACTERS)
        preview = escape(" ".join(words)[: PREVIEW_CHARACTERS + 1])
    if len(preview) > PREVIEW_CHARACTERS:
        preview = f"{preview[:PREVIEW_CHARACTERS]}..."
    size, lease = format_size(len(pair.value)), f"{pair.lease:x}" if pair.lease else "-"
    return pair.mod_revision, _change(pair), pair.version, size, lease, preview


def _ending(found: KeyHistory, shown: list[KeyValue]) -> str:
    """Return the reason why the list ends, unless it is the key's whole history."""
    if found.more or len(shown) < len(found.versions):
        before = shown[-1].mod_revision - 1
        return f"there are older versions: use --rev {before}, or a higher --limit"
    compacted = f"history before revision {found.oldest_revision} was compacted"
    if found.oldest_revision == 1:
        return (
            "" if shown else f"the key has no versions up to revision {found.revision}"
        )
    if not shown:
        return f"the key has no versions; {compacted}"
    if (lost := shown[-1].version - 1) > 0:
        return f"{compacted}, including {lost:,} earlier version{'s' * (lost > 1)}"
    return compacted


def _version_lines(
    pair: KeyValue, previous: KeyValue | None, reveal: bool
) -> Iterator[str]:
    if previous is None and pair.version != 1:
        yield "(the previous version was compacted)"
    old = previous if previous is not None and previous.version else None
    yield from diff_lines(pair.key, old, pair if pair.version else None, reveal)


def _fields(difference: Difference, keys_only: bool) -> dict[str, Any]:
    fields: dict[str, Any] = {"change": difference.kind}
    fields |= bytes_fields("key", difference.key)
    if not keys_only:
        for name, pair in (("old", difference.old), ("new", difference.new)):
            fields[name] = None if pair is None else pair_fields(pair)
    return fields
