# Generated from revstore_library/store/recipes/aio/observer.py by tests.tools.make_sync; do not edit.
"""Follows the leader of an election."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import groupby

from revstore import errors
from revstore_library.store import calls
from revstore_library.store.arguments import deadline_after, make_span, time_left
from revstore_library.store.recipes.sync.access import RETRY_S, is_temporary, wait_until
from revstore_library.store.recipes.sync.contender import (
    LOSS_CHECK_S,
    is_contender,
    is_directly_under,
    read_keys,
)
from revstore_library.store.sync.store import Store
from revstore_library.store.values import KeyValue, Position, WatchCanceled, WatchEvent


class Observer:
    """One call of an election's ``observe``. It works only while it is iterated."""

    def __init__(
        self,
        store: Store,
        prefix: bytes,
        is_over: Callable[[], bool],
        timeout_s: float | None,
    ) -> None:
        self._store = store
        self._prefix = prefix
        self._is_over = is_over
        self._timeout_s = timeout_s
        self._deadline = deadline_after(timeout_s)
        self._pairs: dict[bytes, KeyValue] = {}
        self._has_reported = False
        self._reported: KeyValue | None = None

    def leaders(self) -> Generator[KeyValue | None, None]:
        while not self._is_over():
            try:
                start = Position(self._read())
                for leader in self._report():
                    yield leader
                with self._store.watch(prefix=self._prefix, after=start) as watch:
                    while not self._is_over():
                        if batch := watch.next_batch(self._wait_s()):
                            for leader in self._apply(batch.events):
                                yield leader
                        if time_left(self._deadline) == 0:
                            return
            except errors.RevstoreError as error:
                if self._is_over():
                    return
                if not _has_lost_history(error):
                    if not self._can_outlast(error):
                        raise
                    wait_until(self._is_over, RETRY_S)

    def _read(self) -> int:
        """Read the candidates; return the revision at which they were read."""
        span = make_span(None, self._prefix, None, None)
        revision = self._store._connection.call(calls.latest_revision(span))
        pairs = read_keys(self._store, self._prefix, revision)
        self._pairs = {pair.key: pair for pair in pairs}
        return revision

    def _apply(self, events: Iterable[WatchEvent]) -> Iterator[KeyValue | None]:
        # Within a revision, there may be a leader that the store never had.
        for _, changes in groupby(events, lambda event: event.revision):
            for event in changes:
                if event.value is None:
                    self._pairs.pop(event.key, None)
                elif is_directly_under(self._prefix, event.key):
                    self._pairs[event.key] = event.kv
            yield from self._report()

    def _report(self) -> Iterator[KeyValue | None]:
        """Yield the leader, unless the program knows it already."""
        leader = find_leader(self._pairs.values())
        if not self._has_reported or leader != self._reported:
            self._has_reported = True
            self._reported = leader
            yield leader
            self._deadline = deadline_after(self._timeout_s)

    def _wait_s(self) -> float:
        left_s = time_left(self._deadline)
        return LOSS_CHECK_S if left_s is None else min(left_s, LOSS_CHECK_S)

    def _can_outlast(self, error: errors.RevstoreError) -> bool:
        if self._store._connection.forked or time_left(self._deadline) == 0:
            return False
        return is_temporary(error)


def find_leader(pairs: Iterable[KeyValue]) -> KeyValue | None:
    """Return the oldest contender among the pairs directly under a name."""
    candidates = filter(is_contender, pairs)
    return min(candidates, key=lambda pair: pair.create_revision, default=None)


def _has_lost_history(error: errors.RevstoreError) -> bool:
    if isinstance(error, WatchCanceled):
        return bool(error.compact_revision)
    return isinstance(error, errors.CompactedError | errors.FutureRevisionError)
