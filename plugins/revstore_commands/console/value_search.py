"""A search in values, which streams its matches and can resume at any report."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing
from typing import Annotated

import msgspec

from revstore import errors
from revstore.client import AsyncClient
from revstore.client.raw import connection_of, make_span
from revstore.interfaces.plugin_tools import escape, unescape
from revstore_commands.console.context import Context
from revstore_commands.console.wire import Json, Query, Revision
from revstore_commands.ctl.queries.reading import (
    OPEN_END,
    Pairs,
    intersect,
    read_pairs,
    readable_spans,
)
from revstore_commands.ctl.rendering import Rendered, may_be_secret, try_render

MATCHES_MAX = 100
RUN_TIME_S = 10.0
"""A request ends at either limit, and says where to resume."""
REPORT_TIME_S = 0.2
BEFORE_BYTES = 24
AFTER_BYTES = 60
_WORD = re.compile(rb"[a-z]+")
_FOLDED = re.compile(rb"^(?:.{80,}\n +)+.*", re.MULTILINE)
"""YAML breaks a line at the first space after column 80."""
_ESCAPE = re.compile(
    rb"(?i:\\ud[89ab][0-9a-f]{2}\\ud[c-f][0-9a-f]{2})"
    rb'|\\(?:u[0-9a-fA-F]{4}|U[0-9A-F]{8}|x[0-9A-F]{2}|["\\/ ])'
)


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
    """The values without a match whose rendered text was cut, or whose renderer failed."""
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
    """Return the first match, and True if there may be one in text that is missing."""
    is_json = value.startswith((b"{", b"["))
    # Rendering is slow, and only rearranges the words of JSON without escapes.
    # For a secret, this shortcut would let its words change the count of failures.
    if is_json and b"\\" not in value and not may_be_secret(key, value):
        lowered = value.lower()
        if not all(word in lowered for word in words):
            return None, False
    rendered, has_failed = try_render(key, value)
    if rendered is None:
        return (match := _find(value, text)), has_failed and not match
    match = next(filter(None, (_find(s, text) for s in _spellings(rendered))), None)
    # Even the fact that the stored bytes match would give a hidden part away.
    may_read = not rendered.has_hidden
    if not match and may_read:
        match = _find(value, text)
        if not match and is_json and rendered.is_cut:
            match = _find(_unescape(value), text)
        if match:
            match["line"] = None  # The page shows the rendered lines.
    is_cut = rendered.is_cut and not (is_json and may_read)
    return match, (has_failed or is_cut) and not match


def _spellings(rendered: Rendered) -> Iterator[bytes]:
    """Yield the text as it is shown, and then without folds and escapes."""
    yield (text := rendered.text.encode(errors="replace"))
    if rendered.format.endswith("kubernetes"):
        yield (text := _unfold(text))
        yield text.replace(b"''", b"'")
    if rendered.format.endswith(("kubernetes", "json")):
        yield _unescape(text)


def _unfold(yaml: bytes) -> bytes:
    """Join folded lines. Empty lines follow, so that other lines keep their numbers."""

    def join(folded: re.Match[bytes]) -> bytes:
        first, *rest = folded[0].split(b"\n")
        return b" ".join([first, *map(bytes.lstrip, rest)]) + b"\n" * len(rest)

    return _FOLDED.sub(join, yaml)


def _unescape(content: bytes) -> bytes:
    """Replace the escapes of JSON and YAML, except for line feeds."""

    def replace(found: re.Match[bytes]) -> bytes:
        if len(found[0]) == 2:
            return found[0][1:]
        units = found[0].decode("unicode_escape", "replace")
        text = units.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
        return found[0] if text == "\n" else text.encode()

    return _ESCAPE.sub(replace, content)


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
