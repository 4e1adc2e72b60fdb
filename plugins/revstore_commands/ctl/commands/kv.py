"""``revstore ctl get, put, del, compaction, watch``."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from typing import Any

import click

from revstore import KeyValue, PutResult, WatchEvent
from revstore.cli import output
from revstore.cli.output import bytes_fields
from revstore.client import AsyncClient
from revstore.client.raw import RANGE, make_pair, make_span, to_number
from revstore.proto.rpc_pb2 import RangeRequest
from revstore_commands.ctl.commands import standard_input
from revstore_commands.ctl.commands.lost_leases import warn_if_leased, with_previous
from revstore_commands.ctl.commands.session import Line, Session, command
from revstore_commands.ctl.commands.value_view import (
    ValueView,
    is_rendering,
    render_options,
)
from revstore_commands.ctl.commands.values import (
    Span,
    key_arguments,
    pair_fields,
    parse_id,
)

_SORT_TARGETS = {
    "key": RangeRequest.KEY,
    "create": RangeRequest.CREATE,
    "modify": RangeRequest.MOD,
    "value": RangeRequest.VALUE,
    "version": RangeRequest.VERSION,
}


@command(None, "get", unbounded=is_rendering, stored=True)
@key_arguments
@click.option("--rev", default=0, help="Read at this revision (default: current).")
@click.option("--limit", default=0, help="Maximum results (default: no limit).")
@click.option(
    "--order",
    type=click.Choice(["ascend", "descend"], case_sensitive=False),
    default="ascend",
    help="Sort order.",
)
@click.option(
    "--sort-by",
    type=click.Choice(list(_SORT_TARGETS), case_sensitive=False),
    default="key",
    help="Field to sort by (default: key).",
)
@click.option("--keys-only", is_flag=True, help="Print keys without values.")
@click.option("--count-only", is_flag=True, help="Print the number of keys.")
@click.option("--print-value-only", is_flag=True, help="Print values without keys.")
@click.option(
    "--consistency",
    type=click.Choice(["l", "s"]),
    default="l",
    help="l: linearizable; s: serializable (may be stale).",
)
@render_options
async def get(session: Session, span: Span, rev: int, **options: Any) -> None:
    """Read a key, the keys from KEY up to RANGE_END, or a prefix."""
    client = session.client.with_options(serializable=options["consistency"] == "s")
    if options["count_only"]:
        count = await client.count(**span, revision=rev)
        session.print({"count": count}, str(count))
        return
    view = ValueView(session, options)
    if options["sort_by"] == "key":
        pairs, revision = _read(client, span, rev, options), 0
    else:
        pairs, revision = await _read_sorted(session, span, rev, options)
    if session.flags.output in ("text", "simple"):
        # Print each pair as it arrives, since the range may be large.
        async for pair in pairs:
            if options["keys_only"] or not options["print_value_only"]:
                click.echo(session.show(pair.key))
            if not options["keys_only"]:
                click.echo(await view.show(pair))
            elif session.as_simple:
                click.echo()
        return
    found = [pair async for pair in pairs]
    if session.as_json:
        documents = [pair_fields(pair) | await view.fields(pair) for pair in found]
        session.print({"revision": revision or client.revision, "pairs": documents})
        return
    rows = [
        (
            *(session.show(pair.key), await view.show(pair, multiline=False)),
            *(pair.create_revision, pair.mod_revision, pair.version),
            f"{pair.lease:x}" if pair.lease else "-",
        )
        for pair in found
    ]
    header = ("KEY", "VALUE", "CREATED", "CHANGED", "VERSION", "LEASE")
    session.print(None, *output.table(header, rows))


async def _read(
    client: AsyncClient, span: Span, revision: int, options: dict[str, Any]
) -> AsyncIterator[KeyValue]:
    if "key" not in span:
        async for row in client.range(
            **span,
            revision=revision,
            limit=options["limit"],
            reverse=options["order"] == "descend",
            keys_only=options["keys_only"],
        ):
            yield row
    elif (pair := await client.get(span["key"], revision=revision)) is not None:
        yield pair


async def _read_sorted(
    session: Session, span: Span, revision: int, options: dict[str, Any]
) -> tuple[AsyncIterator[KeyValue], int]:
    """Return the pairs and the store's revision; only key order can be paged."""
    key, end = make_span(*map(span.get, ("key", "prefix", "start", "end")))
    request = RangeRequest(
        key=key,
        range_end=end,
        revision=to_number(revision, "revision"),
        limit=to_number(options["limit"], "limit"),
        sort_order=options["order"].upper(),
        sort_target=_SORT_TARGETS[options["sort_by"]],
        keys_only=options["keys_only"],
        serializable=options["consistency"] == "s",
    )
    response = await session.call(RANGE, request)

    async def pairs() -> AsyncIterator[KeyValue]:
        for pair in response.kvs:
            yield make_pair(pair)

    return pairs(), response.header.revision


@command(None, "put")
@click.argument("key")
@click.argument("value", required=False)
@click.option("--lease", help="Lease ID (hexadecimal) to attach, or 0 for none.")
@click.option("--prev-kv", is_flag=True, help="Print the previous key-value pair.")
async def put(
    session: Session, key: str, value: str | None, lease: str | None, prev_kv: bool
) -> None:
    """Set KEY to VALUE, which is read from standard input if omitted.

    As in etcdctl, the key loses its lease unless --lease names it; a warning says so.
    """
    content = standard_input.read_bytes() if value is None else value.encode()
    lease_id = 0 if lease is None else parse_id(lease)

    async def write(with_prev: bool) -> PutResult:
        return await session.client.put(
            key, content, lease=lease_id, prev_kv=prev_kv or with_prev
        )

    if lease is None:
        result = await with_previous(write)
        warn_if_leased(result.prev)
    else:
        result = await write(False)
    shown = result.prev if prev_kv else None
    document = {"revision": result.revision, "prev": shown and pair_fields(shown)}
    session.print(document, "OK", *session.pair_lines(shown))


@command(None, "del")
@key_arguments
@click.option("--prev-kv", is_flag=True, help="Print the deleted key-value pairs.")
async def delete(session: Session, span: Span, prev_kv: bool) -> None:
    """Delete a key, the keys from KEY up to RANGE_END, or a prefix."""
    result = await session.client.delete(**span, prev_kv=prev_kv)
    prev = [pair_fields(pair) for pair in result.prev]
    document = {"revision": result.revision, "deleted": result.deleted, "prev": prev}
    session.print(document, str(result.deleted), *session.pair_lines(*result.prev))


@command(None, "compaction")
@click.argument("revision", type=int)
@click.option("--physical", is_flag=True, help="Wait until the data is removed.")
async def compaction(session: Session, revision: int, physical: bool) -> None:
    """Discard the history before REVISION."""
    await session.client.compact(revision, physical=physical)
    session.print({"compacted": revision}, f"compacted revision {revision}")


@command(None, "watch", unbounded=True)
@key_arguments
@click.option("--rev", default=0, help="Start at this revision (default: now).")
@click.option("--prev-kv", is_flag=True, help="Print the previous key-value pair.")
@click.option("--progress-notify", is_flag=True, help="Print progress notifications.")
@click.option("--events", default=0, help="Exit after this many events.")
@render_options
async def watch(session: Session, span: Span, rev: int, **options: Any) -> None:
    """Print changes to a key, the keys from KEY up to RANGE_END, or a prefix.

    If a member fails, the watch resumes on another without losing or repeating events.
    With --output json, each event is printed on one line.
    """
    count, view = 0, ValueView(session, options)
    async with session.client.watch(
        **span,
        start_revision=rev,
        prev_kv=options["prev_kv"],
        progress=options["progress_notify"],
    ) as watcher:
        while (batch := await watcher.next_batch()) is not None:
            if not batch.events:
                document = {"type": "progress", "revision": batch.revision}
                text = f"progress notify: {batch.revision}"
                click.echo(json.dumps(document) if session.as_json else text)
            for event in batch.events:
                for line in await _event_lines(view, event):
                    click.echo(line)
                count += 1
                if count == options["events"]:
                    return


async def _event_lines(view: ValueView, event: WatchEvent) -> list[Line]:
    if not view.session.as_json:
        lines: list[Line] = [event.type.upper()]
        for pair in filter(None, (event.prev, event.kv)):
            lines += view.session.show(pair.key), await view.show(pair)
        return lines
    document: dict[str, Any] = {"type": str(event.type), "revision": event.revision}
    document |= bytes_fields("key", event.key)
    document |= bytes_fields("value", event.kv.value)
    document |= await view.fields(event.kv)
    if event.prev is not None:
        document["prev"] = pair_fields(event.prev) | await view.fields(event.prev)
    return [json.dumps(document)]
