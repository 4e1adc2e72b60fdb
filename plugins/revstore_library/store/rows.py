"""Iterators over the results of ``range`` and ``history``."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from itertools import chain
from operator import itemgetter
from typing import Any, Self, TypeVar

from revstore.common.closing import AsyncClosing, Closing
from revstore.errors import CodecError, UsageError

T = TypeVar("T")

Block = tuple[int, Sequence[T]]
"""The revision at which rows were read, and some of those rows."""

REPR_ROWS = 3
"""Number of rows shown by ``repr``."""


class Rows(Closing, Iterator[T]):
    """Iterator over pairs or events; a context manager.

    Close it if you stop early, so that the store need not keep its rows.
    A row that cannot be decoded raises CodecError; iterate again to get the rest.
    """

    def __init__(
        self, blocks: Iterator[Block[Any]], decode: Callable[[Any], T] | None = None
    ) -> None:
        self._blocks = blocks
        self._decode = decode
        # Read the first block now, to pin the revision and raise errors early.
        revision, first = next(blocks)
        self.revision = revision
        """The revision at which all rows are read."""
        self._head = first[: REPR_ROWS + 1]
        rows = chain(first, chain.from_iterable(map(itemgetter(1), blocks)))
        # Unlike a generator, a map goes on after an exception.
        self._rows: Iterator[T] = rows if decode is None else map(decode, rows)

    def __iter__(self) -> Iterator[T]:
        # The chain is faster than calling ``__next__`` for each row.
        return self._rows

    def __next__(self) -> T:
        return next(self._rows)

    def __repr__(self) -> str:
        rows = [self._show(row) for row in self._head[:REPR_ROWS]]
        if len(self._head) > REPR_ROWS:
            rows.append("...")
        return f"<Rows [{', '.join(rows)}]; single-use iterator>"

    def _show(self, row: Any) -> str:
        try:
            return repr(row if self._decode is None else self._decode(row))
        except CodecError:
            return repr(row)

    def close(self) -> None:
        """Stop reading. Idempotent."""
        self._rows = chain()
        if close := getattr(self._blocks, "close", None):
            close()


class AsyncRows(AsyncClosing, AsyncIterator[T]):
    """Iterator over pairs or events; a context manager.

    Close it if you stop early, so that the store need not keep its rows.
    A row that cannot be decoded raises CodecError; iterate again to get the rest.
    """

    def __init__(
        self,
        blocks: AsyncIterator[Block[Any]],
        decode: Callable[[Any], T] | None = None,
    ) -> None:
        self._blocks = blocks
        self._decode = decode
        self._block: Iterator[T] = iter(())
        """The rest of the current block."""
        self._revision = 0
        self._rows = self._flatten()

    @property
    def revision(self) -> int:
        """The revision at which all rows are read.

        Raises UsageError before the read has begun, with ``async with`` or a loop.
        """
        if not self._revision:
            raise UsageError(
                "the read has not begun; enter its 'async with' block, or iterate first"
            )
        return self._revision

    async def __aenter__(self) -> Self:
        if not self._revision and (block := await anext(self._blocks, None)):
            self._begin(block)
        return self

    def _begin(self, block: Block[Any]) -> None:
        self._revision, rows = block
        self._block = iter(rows) if self._decode is None else map(self._decode, rows)

    async def _flatten(self) -> AsyncIterator[T]:
        try:
            for row in self._block:
                yield row
            async for block in self._blocks:
                self._begin(block)
                for row in self._block:
                    yield row
        except CodecError:
            # The exception ends this generator, so another one takes over.
            self._rows = self._flatten()
            raise

    def __aiter__(self) -> AsyncIterator[T]:
        # The generator is faster, but without ``__anext__`` it could not be replaced.
        return self._rows if self._decode is None else self

    def __anext__(self) -> Awaitable[T]:
        return self._rows.__anext__()

    def __repr__(self) -> str:
        return '<AsyncRows; single-use iterator for "async for">'

    async def close(self) -> None:
        """Stop reading. Idempotent."""
        for iterator in (self._rows, self._blocks):
            if close := getattr(iterator, "aclose", None):
                await close()
