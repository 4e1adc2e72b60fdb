"""A search in values, which streams its matches and can resume at any report."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Annotated

import msgspec

from revstore import errors
from revstore.client import AsyncClient
from revstore.client.raw import connection_of, make_span
from revstore.interfaces.plugin_tools import escape, unescape
from revstore_console.context import Context
from revstore_console.wire import Json, Query, Revision
from revstore_ctl.queries.reading import (
    OPEN_END,
    Pairs,
    intersect,
    read_pairs,
    readable_spans,
)
from revstore_ctl.rendering import render

MATCHES_MAX = 100
RUN_TIME_S = 10.0
"""A request ends at either limit, and says where to resume."""
REPORT_TIME_S = 0.2
BEFORE_BYTES = 24
AFTER_BYTES = 60
_WORD = re.compile(rb"[a-z]+")


class ValueSearchQuery(Query, frozen=True):
    text: Annotated[str, msgspec.Meta(min_length=1, max_length=1_000)]
    prefix: str = ""
    start: str = ""
    """The ``next`` of an earlier report."""
    revision: Revision = 0


class _Report(msgspec.Struct):
    matches: list[Json] = []
    scanned: int = 0
    partial: int = 0
    """The values without a match whose rendered text was cut."""
    next: str | None = None
    """None at the end of the prefix."""


async def search(context: Context, query: ValueSearchQuery) -> AsyncGenerator[Json]:
    """Yield reports of the values that contain a text, ignoring the case of ASCII."""
    text, room = unescape(query.text).lower(), MATCHES_MAX
    deadline = time.monotonic() + RUN_TIME_S
    async with aclosing(_read(context.client, query)) as blocks:
        async for pairs in blocks:
            while pairs:
                report = await asyncio.to_thread(_scan, pairs, text, room)
                pairs, room = pairs[report.scanned :], room - len(report.matches)
                yield msgspec.to_builtins(report)
                if not room or time.monotonic() > deadline:
                    return
    yield msgspec.to_builtins(_Report())


async def _read(client: AsyncClient, query: ValueSearchQuery) -> AsyncGenerator[Pairs]:
    """Yield the pairs that the user may read."""
    whole = make_span(None, unescape(query.prefix), None, None)
    rest = unescape(query.start), OPEN_END
    for span in intersect(await readable_spans(client, whole), rest):
        async with aclosing(read_pairs(client, span, query.revision)) as blocks:
            while True:
                try:
                    async with asyncio.timeout(connection_of(client).options.timeout_s):
                        pairs = await anext(blocks, None)
                except TimeoutError:
                    raise errors.DEADLINE_EXCEEDED.fresh() from None
                if pairs is None:
                    break
                yield pairs


def _scan(pairs: Pairs, text: bytes, room: int) -> _Report:
    """Search at least one pair, and more until a report is due."""
    report, deadline = _Report(), time.monotonic() + REPORT_TIME_S
    words = _WORD.findall(text)
    for pair in pairs:
        report.scanned += 1
        match, is_partial = _search_value(pair.key, pair.value, text, words)
        if match:
            report.matches.append({"key": escape(pair.key), **match})
        report.partial += is_partial
        if len(report.matches) == room or time.monotonic() > deadline:
            break
    report.next = escape(pairs[report.scanned - 1].key + b"\0")
    return report


def _search_value(
    key: bytes, value: bytes, text: bytes, words: list[bytes]
) -> tuple[Json | None, bool]:
    """Return the first match, and True if there may be one in a part that was cut."""
    is_json = value.startswith((b"{", b"["))
    # Rendering is slow, and only rearranges the words of JSON without escapes.
    if is_json and b"\\" not in value:
        lowered = value.lower()
        if not all(word in lowered for word in words):
            return None, False
    rendered = render(key, value)
    if rendered is None:
        return _find(value, text), False
    match = _find(rendered.text.encode(errors="replace"), text)
    # Even the fact that the stored bytes match would give a hidden part away.
    if not match and not rendered.has_hidden and (match := _find(value, text)):
        match["line"] = None  # The page shows the rendered lines.
    return match, rendered.is_cut and not (match or is_json)


def _find(content: bytes, text: bytes) -> Json | None:
    lowered = content.lower()
    if (start := lowered.find(text)) < 0:
        return None
    end = start + len(text)
    line_start = content.rfind(b"\n", 0, start) + 1
    line_end = content.find(b"\n", end) % (len(content) + 1)
    first = _boundary(content, max(line_start, start - BEFORE_BYTES), start)
    last = _boundary(content, min(line_end, end + AFTER_BYTES), line_end)
    return {
        "line": content.count(b"\n", 0, start) + 1,
        "count": lowered.count(text),
        "before": "\u2026" * (first > line_start)
        + escape(content[first:start].lstrip(b" ")),
        "match": escape(content[start:end]),
        "after": escape(content[end:last]) + "\u2026" * (last < line_end),
    }


def _boundary(content: bytes, index: int, limit: int) -> int:
    """Advance an index that would split a UTF-8 character, up to ``limit``."""
    limit = min(limit, index + 3)
    while index < limit and content[index] & 0xC0 == 0x80:
        index += 1
    return index
