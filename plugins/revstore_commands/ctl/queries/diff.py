"""Compares the keys under a prefix at two revisions."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing

import msgspec

from revstore import KeyValue
from revstore.client import AsyncClient
from revstore.client.raw import Span, make_pair, make_span, to_number
from revstore_commands.ctl.queries.reading import read_pairs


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


def diff_prefix(
    client: AsyncClient, prefix: bytes, from_revision: int, to_revision: int
) -> AsyncGenerator[Difference, None]:
    """Like ``diff_span``, for the keys under a prefix."""
    span = make_span(None, prefix, None, None)
    return diff_span(client, span, from_revision, to_revision)


async def diff_span(
    client: AsyncClient, span: Span, from_revision: int, to_revision: int
) -> AsyncGenerator[Difference, None]:
    """Yield the differences in key order.

    Raises:
        CompactedError, FutureRevisionError: a revision cannot be read.
    """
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
