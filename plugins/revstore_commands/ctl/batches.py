"""Groups writes into transactions that fit a server's limits, which it does not tell."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from typing import Generic, TypeVar

from revstore import errors
from revstore.errors import ApiError

T = TypeVar("T")

ITEMS_MAX = 128
BYTES_MAX = 1 << 20
"""Both fit etcd's default limits."""


def is_too_large(error: ApiError) -> bool:
    """Return True for the size limit of etcd's API, and for that of the transport."""
    is_exhausted = error.code == errors.Code.RESOURCE_EXHAUSTED
    return error == errors.REQUEST_TOO_LARGE or (
        is_exhausted and "larger" in error.message
    )


class Batches(Generic[T]):
    """Batches that shrink whenever the server rejects one."""

    def __init__(self, size: Callable[[T], int]) -> None:
        self._size = size
        self._items_max, self._bytes_max = ITEMS_MAX, BYTES_MAX

    async def for_each(
        self,
        items: Iterator[T],
        handle: Callable[[list[T]], Awaitable[None]],
        progress: Callable[[int], None],
    ) -> None:
        """Pass all items to ``handle``. Raises: its errors, and limits of one item."""
        queue: deque[T] = deque()
        done = 0
        while batch := self._next(queue, items):
            try:
                await handle(batch)
            except ApiError as error:
                if len(batch) > 1 and error == errors.TOO_MANY_OPS:
                    self._items_max = len(batch) // 2
                elif len(batch) > 1 and is_too_large(error):
                    self._bytes_max = sum(map(self._size, batch)) // 2
                else:
                    raise
                queue.extendleft(reversed(batch))
            else:
                done += len(batch)
                progress(done)

    def _next(self, queue: deque[T], items: Iterator[T]) -> list[T]:
        """Take items from the queue, and then from ``items``."""
        batch: list[T] = []
        size = 0
        while len(batch) < self._items_max:
            item = queue.popleft() if queue else next(items, None)
            if item is None:
                break
            size += self._size(item)
            if batch and size > self._bytes_max:
                queue.appendleft(item)
                break
            batch.append(item)
        return batch
