"""The snapshots of an ``EngineBackend``, and the guard that they share with it."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import islice
from pathlib import Path

from revstore.common import logs, native
from revstore.common.damage import damaged
from revstore.errors import RevstoreError, StorageError, UsageError
from revstore.interfaces._engine_keys import EngineView, KeyLayout
from revstore.interfaces.backend import Pair, Snapshot
from revstore.interfaces.backend_tools import FORKED

LOG = logs.get(__name__)

CHUNK_BYTES = 1 << 20
"""A chunk ends with the row that reaches this size."""


class EngineGuard:
    """Tracks an engine's process and open snapshots, and translates its exceptions."""

    def __init__(self, directory: Path, is_damage: Callable[[Exception], bool]) -> None:
        self._directory = directory
        self._is_damage = is_damage
        self.is_forked = False
        self.snapshots: set[EngineSnapshot] = set()

    def check_process(self) -> None:
        """Reject a forked child, before it waits for a lock that no thread will free."""
        if self.is_forked:
            raise StorageError(FORKED)

    @contextmanager
    def translating(self, problem: str) -> Iterator[None]:
        """Turn the engine's exceptions into StorageError or CorruptionError."""
        try:
            yield
        except (RevstoreError, MemoryError):
            raise
        except Exception as exc:
            problem = f"{problem}: {type(exc).__name__}: {exc}"
            if self._is_damage(exc):
                raise damaged(self._directory, problem) from exc
            raise StorageError(f"{self._directory} {problem}") from exc


class EngineSnapshot(Snapshot):
    """Owns a view. No cursor outlives a call, so none meets a close or another thread."""

    def __init__(
        self,
        view: EngineView,
        batch_number: int,
        keyspaces: frozenset[str],
        layout: KeyLayout,
        guard: EngineGuard,
    ) -> None:
        self.batch_number = batch_number
        self._view: EngineView | None = view
        self._keyspaces = keyspaces
        self._layout = layout
        self._guard = guard
        self._lock = native.Lock()
        guard.snapshots.add(self)

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        return self.get_many(keyspace, (key,))[0]

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        self._guard.check_process()
        with self._lock, self._guard.translating("cannot be read"):
            view = self._view_for(keyspace)
            return [self._layout.get(view, keyspace, key) for key in keys]

    def scan(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        *,
        reverse: bool = False,
        limit: int = 0,
        chunk: int = 1000,
    ) -> Iterator[list[Pair]]:
        remaining = limit or sys.maxsize
        has_more = True
        while has_more and remaining:
            count = min(chunk, remaining)
            pairs, has_more = self._read_chunk(keyspace, lo, hi, reverse, count)
            if not pairs:
                return
            remaining -= len(pairs)
            last = pairs[-1][0]
            if last < lo or (hi is not None and last >= hi):
                # Resuming from this key could repeat the chunk forever.
                raise StorageError(
                    f"iterate() returned the key {last[:40]!r}, which is outside "
                    "lo <= key < hi; the backend has a bug, or its files are damaged"
                )
            if reverse:
                hi = last
            else:
                lo = last + b"\0"
            yield pairs

    def replace_view(self, view: EngineView) -> None:
        """Take over another view of the same data."""
        with self._lock:
            if self._view is not None:
                self._view, view = view, self._view
            _close_view(view)

    def close(self) -> None:
        if self._guard.is_forked:
            return
        with self._lock:
            view, self._view = self._view, None
            if view is not None:
                _close_view(view)
                # Only now may the backend close the engine without waiting for us.
                self._guard.snapshots.discard(self)

    def _view_for(self, keyspace: str) -> EngineView:
        if self._view is None:
            raise StorageError("the snapshot is closed")
        if keyspace not in self._keyspaces:
            raise UsageError(f"keyspace {keyspace!r} was not declared at open time")
        return self._view

    def _read_chunk(
        self, keyspace: str, lo: bytes, hi: bytes | None, reverse: bool, count: int
    ) -> tuple[list[Pair], bool]:
        """Return a range's first rows, and whether there may be more."""
        pairs = []
        size = 0
        self._guard.check_process()
        with self._lock, self._guard.translating("cannot be read"):
            view = self._view_for(keyspace)
            with closing(self._layout.rows(view, keyspace, lo, hi, reverse)) as rows:
                for pair in islice(rows, count):
                    pairs.append(pair)
                    size += len(pair[0]) + len(pair[1])
                    if size >= CHUNK_BYTES:
                        return pairs, True
        return pairs, len(pairs) == count


def _close_view(view: EngineView) -> None:
    try:
        view.close()
    except Exception as exc:  # Snapshot.close must not raise.
        LOG.warn("failed to close a view of the backend", error=repr(exc))
