"""Iterators over the results of ``range`` and ``history``."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from itertools import chain
from typing import TypeVar

from revstore.common.closing import AsyncClosing, Closing
from revstore.deprecated.stores import old_rows

T = TypeVar("T")

REPR_ROWS = 3
"""Number of rows shown by ``repr``."""


class Rows(Closing, Iterator[T]):
    """Iterator over pairs or events; a context manager.

    Close it if you stop early, so that the store need not keep its rows.
    """

    def __init__(self, blocks: Iterator[Sequence[T]]) -> None:
        self._blocks = blocks
        # Read the first block now, to pin the revision and raise errors early.
        first = next(blocks, ())
        self._head = first[: REPR_ROWS + 1]
        self._rows = chain(first, chain.from_iterable(blocks))

    def __iter__(self) -> Iterator[T]:
        # The chain is faster than calling ``__next__`` for each row.
        return self._rows

    def __next__(self) -> T:
        return next(self._rows)

    def __repr__(self) -> str:
        rows = [repr(row) for row in self._head[:REPR_ROWS]]
        if len(self._head) > REPR_ROWS:
            rows.append("...")
        return f"<Rows [{', '.join(rows)}]; single-use iterator>"

    def close(self) -> None:
        """Stop reading. Idempotent."""
        self._rows = chain()
        if close := getattr(self._blocks, "close", None):
            close()


@old_rows
class AsyncRows(AsyncClosing, AsyncIterator[T]):
    """Iterator over pairs or events; a context manager.

    Close it if you stop early, so that the store need not keep its rows.
    """

    def __init__(self, blocks: AsyncIterator[Sequence[T]]) -> None:
        self._blocks = blocks
        self._rows = self._flatten()

    async def _flatten(self) -> AsyncIterator[T]:
        async for block in self._blocks:
            for row in block:
                yield row

    def __aiter__(self) -> AsyncIterator[T]:
        return self._rows

    async def __anext__(self) -> T:
        return await anext(self._rows)

    def __repr__(self) -> str:
        return '<AsyncRows; single-use iterator for "async for">'

    async def close(self) -> None:
        """Stop reading. Idempotent."""
        for iterator in (self._rows, self._blocks):
            if close := getattr(iterator, "aclose", None):
                await close()
