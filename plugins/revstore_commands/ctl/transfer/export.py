"""Writes the keys under a prefix at one revision, with the TTLs of their leases."""

from __future__ import annotations

import asyncio
import gzip
import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack, aclosing, contextmanager
from typing import IO, NamedTuple, cast

from revstore import errors
from revstore.client import AsyncClient
from revstore.client.raw import TIME_TO_LIVE, connection_of, make_span
from revstore.errors import ApiError
from revstore.interfaces.plugin_tools import chunks
from revstore.proto.rpc_pb2 import LeaseTimeToLiveRequest
from revstore_commands.ctl.progress import Progress, no_progress
from revstore_commands.ctl.queries.reading import Pairs, current_revision, read_pairs
from revstore_commands.ctl.transfer import tables
from revstore_commands.ctl.transfer.records import Exportable, export_fields
from revstore_commands.ctl.transfer.target import Format

_GZIP_LEVEL = 6
_LOOKUPS_MAX = 64
_CACHED_TTLS_MAX = 100_000
_JSON_LINES = Format()

Write = Callable[[Exportable], object]


class Exported(NamedTuple):
    """The result of an export."""

    revision: int
    keys: int
    leased_keys: int
    warnings: list[str]


async def export_keys(
    client: AsyncClient,
    file: IO[bytes],
    prefix: bytes = b"",
    *,
    revision: int = 0,
    form: Format = _JSON_LINES,
    progress: Progress = no_progress,
) -> Exported:
    """Write the keys in key order.

    Raises:
        CompactedError: the revision was compacted, possibly during the export.
    """
    span = make_span(None, prefix, None, None)
    revision = revision or await current_revision(client, span)
    keys = leased_keys = 0
    ttls: dict[int, int | None] = {}
    is_table, has_long_cell = form.name in ("csv", "tsv"), False
    with open_writer(file, form, revision) as write:
        async with aclosing(read_pairs(client, span, revision)) as blocks:
            async for pairs in blocks:
                await _look_up_ttls(client, pairs, ttls)
                for pair in pairs:
                    write((pair, ttls.get(pair.lease)))
                has_long_cell |= is_table and any(map(tables.has_long_cell, pairs))
                keys += len(pairs)
                leased_keys += sum(pair.lease != 0 for pair in pairs)
                progress("exporting keys", keys)
    file.flush()
    is_large = has_long_cell or (is_table and keys >= tables.SHEET_ROWS_MAX)
    return Exported(revision, keys, leased_keys, [tables.TOO_LARGE] * is_large)


@contextmanager
def open_writer(file: IO[bytes], form: Format, revision: int) -> Iterator[Write]:
    """Yield a function that writes a pair. The file is complete after the block."""
    with ExitStack() as stack:
        if form.is_gzip:
            packed = gzip.GzipFile("", "wb", _GZIP_LEVEL, file, mtime=0)
            file = cast("IO[bytes]", stack.enter_context(packed))
        if form.name == "parquet":
            from revstore_commands.ctl.transfer import parquet

            yield stack.enter_context(parquet.open_writer(file, revision))
        elif form.name == "json":
            yield stack.enter_context(_array_writer(file))
        elif form.name == "jsonl":
            yield lambda item: file.write(_encode(item) + b"\n")
        else:
            separator = "," if form.name == "csv" else "\t"
            file.write(tables.encode_header(separator))
            yield lambda item: file.write(tables.encode_row(item, separator))


@contextmanager
def _array_writer(file: IO[bytes]) -> Iterator[Write]:
    separator = b"\n"

    def write(item: Exportable) -> None:
        nonlocal separator
        file.write(separator + _encode(item))
        separator = b",\n"

    file.write(b"[")
    yield write
    file.write(b"\n]\n")


def _encode(item: Exportable) -> bytes:
    """Return ASCII, which no editor or shell will convert."""
    return json.dumps(export_fields(*item)).encode()


async def _look_up_ttls(
    client: AsyncClient, pairs: Pairs, ttls: dict[int, int | None]
) -> None:
    """Add the leases of ``pairs`` to the cache ``ttls``."""
    if len(ttls) > _CACHED_TTLS_MAX:
        ttls.clear()
    unknown = [n for n in {pair.lease for pair in pairs} if n and n not in ttls]
    for leases in chunks(unknown, size=_LOOKUPS_MAX):
        found = await asyncio.gather(*(_granted_ttl(client, n) for n in leases))
        ttls.update(zip(leases, found, strict=True))


async def _granted_ttl(client: AsyncClient, lease: int) -> int | None:
    # The client's method rejects negative IDs, which the API allows.
    connection, request = connection_of(client), LeaseTimeToLiveRequest(ID=lease)
    try:
        found = await connection.caller.call(TIME_TO_LIVE, request, connection.options)
        return max(int(found.grantedTTL), 0)
    except ApiError as error:
        if error != errors.PERMISSION_DENIED:
            raise
    return None
