"""Compares the keys under a prefix at two revisions, and two values line by line."""

from __future__ import annotations

import difflib
import re
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from itertools import accumulate

import msgspec

from revstore import KeyValue
from revstore.client import AsyncClient
from revstore.client.raw import Span, make_pair, make_span, to_number
from revstore_ctl.queries.reading import read_pairs

CONTEXT_LINES = 3
MATCHED_LINES_MAX = 4000
"""Matching takes quadratic time, so a longer change is shown as one replacement."""
INDENTATION_BYTES_MAX = 32 << 20
"""Deep nesting can make JSON a thousand times larger; such a value is not indented."""
_JSON_STRING = re.compile(rb'"[^"\\]*+(?:\\.[^"\\]*+)*+"')
_NOT_BRACKETS = bytes(set(range(256)) - set(b"[]{}"))
_HUNK_START = re.compile(r"(?<=[-+])\d+")


class Difference(msgspec.Struct, frozen=True):
    """A key whose value or lease differs between two revisions."""

    key: bytes
    old: KeyValue | None
    new: KeyValue | None

    @property
    def kind(self) -> str:
        """Return "added", "removed" or "changed"."""
        if self.old is None:
            return "added"
        return "removed" if self.new is None else "changed"


async def diff_prefix(
    client: AsyncClient, prefix: bytes, from_revision: int, to_revision: int
) -> AsyncGenerator[Difference, None]:
    """Yield the differences in key order.

    Raises:
        CompactedError, FutureRevisionError: a revision cannot be read.
    """
    span = make_span(None, prefix, None, None)
    joined = join_pairs(
        each_pair(client, span, to_number(from_revision, "from_revision", 1)),
        each_pair(client, span, to_number(to_revision, "to_revision", 1)),
    )
    async with aclosing(joined):
        async for key, old, new in joined:
            if not is_same(old, new):
                yield Difference(key, old, new)


def is_same(old: KeyValue | None, new: KeyValue | None) -> bool:
    """Return True if both are absent, or have the same value and lease."""
    if old is None or new is None:
        return old is new
    return old.value == new.value and old.lease == new.lease


async def join_pairs(
    olds: AsyncGenerator[KeyValue, None], news: AsyncGenerator[KeyValue, None]
) -> AsyncGenerator[tuple[bytes, KeyValue | None, KeyValue | None], None]:
    """Yield each key of two sorted streams with its pair in each; closes both."""
    async with aclosing(olds), aclosing(news):
        old, new = await anext(olds, None), await anext(news, None)
        while old is not None or new is not None:
            if old is not None and (new is None or old.key < new.key):
                yield old.key, old, None
                old = await anext(olds, None)
            elif new is not None and (old is None or new.key < old.key):
                yield new.key, None, new
                new = await anext(news, None)
            elif old is not None:
                yield old.key, old, new
                old, new = await anext(olds, None), await anext(news, None)


async def each_pair(
    client: AsyncClient, span: Span, revision: int
) -> AsyncGenerator[KeyValue, None]:
    """Yield a range in key order. Raises: CompactedError, FutureRevisionError."""
    async with aclosing(read_pairs(client, span, revision)) as blocks:
        async for pairs in blocks:
            for pair in pairs:
                yield make_pair(pair)


def diff_values(old: bytes, new: bytes) -> list[str] | None:
    """Return a unified diff without its file header, or None if a value is binary.

    JSON is indented first, so that a change to one field is a change to one line.
    """
    if not (_is_text(old) and _is_text(new)):
        return None
    with suppress(msgspec.DecodeError, RecursionError):
        indented = [value and _indent(value) for value in (old, new)]
        if indented[0] != indented[1]:
            old, new = indented
    before, after = (
        value.decode().split("\n") if value else [] for value in (old, new)
    )
    if before[-1:] in ([], [""]) and after[-1:] in ([], [""]):
        before, after = before[:-1], after[:-1]  # Both end in a line feed.
    return _unified(before, after) if before != after else []


def _indent(value: bytes) -> bytes:
    """Indent JSON, unless it would grow too much. Raises: DecodeError."""
    bare = _JSON_STRING.sub(b"", msgspec.json.format(value, indent=-1))
    brackets = bare.translate(None, _NOT_BRACKETS)
    depth = max(accumulate(1 if each in b"[{" else -1 for each in brackets), default=0)
    lines = len(brackets) + bare.count(b",")
    fits = 2 * depth * lines <= INDENTATION_BYTES_MAX
    return msgspec.json.format(value) if fits else value


def _is_text(value: bytes) -> bool:
    try:
        return "\x00" not in value.decode()
    except UnicodeDecodeError:
        return False


def _unified(old: list[str], new: list[str]) -> list[str]:
    start = max(_common_lines(old, new) - CONTEXT_LINES, 0)
    old, new = old[start:], new[start:]
    shared = _common_lines(old[CONTEXT_LINES:][::-1], new[CONTEXT_LINES:][::-1])
    if (unchanged := shared - CONTEXT_LINES) > 0:
        old, new = old[:-unchanged], new[:-unchanged]
    if len(old) + len(new) > MATCHED_LINES_MAX and old and new:
        header = f"@@ -1,{len(old)} +1,{len(new)} @@"
        lines = [header, *(f"-{line}" for line in old), *(f"+{line}" for line in new)]
    else:
        lines = list(difflib.unified_diff(old, new, n=CONTEXT_LINES, lineterm=""))[2:]
    return [
        _HUNK_START.sub(lambda number: str(int(number[0]) + start), line)
        if line.startswith("@@")
        else line
        for line in lines
    ]


def _common_lines(old: list[str], new: list[str]) -> int:
    pairs = enumerate(zip(old, new, strict=False))
    return next((at for at, (a, b) in pairs if a != b), min(len(old), len(new)))
