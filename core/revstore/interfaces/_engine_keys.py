"""Maps the contract's keyspaces and keys to the rows of an engine.

Without keyspaces in the engine, each key gets its keyspace and a zero byte as a prefix.

With a key limit, a long key is split into a head and a tail. It is stored as the head
and the tail's hash, and the tail goes before the value. Rows with the same head are
adjacent and in the right place among all others, so a scan only has to sort those.
"""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing
from hashlib import sha256
from itertools import groupby

from revstore.common.gil import paced, pause_if_due
from revstore.errors import CorruptionError
from revstore.interfaces.backend import KeyspaceBatch, Pair

KEY_LIMIT_MIN = 128

_HASH_BYTES = 32
_LENGTH_BYTES = 4

Bounds = tuple[bytes, bytes | None]


class EngineView(ABC):
    """An engine's snapshot or read transaction. It may return any bytes-like objects."""

    @abstractmethod
    def get(self, keyspace: str, key: bytes) -> bytes | None:
        """Return a key's value, or None if it is absent. Raises: anything."""

    @abstractmethod
    def iterate(
        self, keyspace: str, lo: bytes, hi: bytes | None, reverse: bool
    ) -> Iterable[Pair]:
        """Yield the rows with lo <= key < hi, in order and lazily. Raises: anything.

        ``hi`` is above ``lo``, or None for no bound. The caller takes some rows on one
        thread, and then calls the iterator's ``close``, if it has one.
        """

    @abstractmethod
    def close(self) -> None:
        """Release the view; called once. Raises: anything, which is logged."""


class KeyLayout:
    """Encodes the rows that an engine stores, and decodes those that it returns."""

    def __init__(self, has_keyspaces: bool, key_bytes_max: int | None) -> None:
        self._has_keyspaces = has_keyspaces
        self._has_limit = key_bytes_max is not None
        self._head_bytes = (key_bytes_max or sys.maxsize) - _HASH_BYTES

    def bounds(self, keyspace: str, lo: bytes, hi: bytes | None) -> Bounds:
        """Return a range with its keyspace's prefix."""
        prefix = self._prefix(keyspace)
        if hi is not None:
            return prefix + lo, prefix + hi
        return prefix + lo, prefix[:-1] + b"\1" if prefix else None

    def encode_rows(self, keyspace: str, changes: KeyspaceBatch) -> KeyspaceBatch:
        """Return the stored form of a keyspace's deletes and puts."""
        prefix = self._prefix(keyspace)
        stored = KeyspaceBatch()
        stored.deletes = [self._shorten(prefix + key) for key in paced(changes.deletes)]
        stored.puts = [self._pack(prefix + k, v) for k, v in paced(changes.puts)]
        return stored

    def stored_keys(
        self, view: EngineView, keyspace: str, ranges: list[Bounds]
    ) -> Iterator[bytes]:
        """Yield each stored key in some ranges once, even if they overlap."""
        prefix = self._prefix(keyspace)
        covered = b""
        for lo, hi in sorted(ranges, key=lambda bounds: bounds[0]):
            for key, _ in self.rows(view, keyspace, max(lo, covered), hi, False):
                yield self._shorten(prefix + key)
                pause_if_due()
            if hi is None:
                return
            covered = max(covered, hi)

    def get(self, view: EngineView, keyspace: str, key: bytes) -> bytes | None:
        """Return a key's value, or None."""
        key = self._prefix(keyspace) + key
        value = view.get(keyspace, self._shorten(key))
        if value is None:
            return None
        tail_bytes = len(key) - self._head_bytes
        return b"" + (value[_LENGTH_BYTES + tail_bytes :] if tail_bytes > 0 else value)

    def rows(
        self,
        view: EngineView,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        reverse: bool,
    ) -> Generator[Pair, None, None]:
        """Yield the rows of a range; closing the generator frees the engine's cursor."""
        if hi is not None and lo >= hi:
            return
        prefix_bytes = len(self._prefix(keyspace))
        read = self._unpacked_rows if self._has_limit else _stored_rows
        lo, hi = self.bounds(keyspace, lo, hi)
        with closing(read(view, keyspace, lo, hi, reverse)) as rows:
            for key, value in rows:
                yield key[prefix_bytes:], value

    def _prefix(self, keyspace: str) -> bytes:
        return b"" if self._has_keyspaces else keyspace.encode() + b"\0"

    def _shorten(self, key: bytes) -> bytes:
        if len(key) <= self._head_bytes:
            return key
        return key[: self._head_bytes] + sha256(key[self._head_bytes :]).digest()

    def _pack(self, key: bytes, value: bytes) -> Pair:
        if not (tail := key[self._head_bytes :]):
            return key, value
        return self._shorten(key), len(tail).to_bytes(_LENGTH_BYTES) + tail + value

    def _unpacked_rows(
        self,
        view: EngineView,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        reverse: bool,
    ) -> Generator[Pair, None, None]:
        size = self._head_bytes

        def head_if_long(row: Pair) -> bytes | None:
            return row[0][:size] if len(row[0]) > size else None

        def is_wanted(key: bytes) -> bool:
            return lo <= key and (hi is None or key < hi)

        end = hi if hi is None or len(hi) <= size else hi[:size] + b"\xff" * _HASH_BYTES
        with closing(_stored_rows(view, keyspace, lo[:size], end, reverse)) as rows:
            for head, group in groupby(rows, head_if_long):
                if head is None:
                    yield from (row for row in group if is_wanted(row[0]))
                    continue
                # Keep only the keys, since a group's values may not fit in memory.
                keys = (head + _tail(value) for _, value in group)
                for key in sorted(filter(is_wanted, keys), reverse=reverse):
                    if (value := view.get(keyspace, self._shorten(key))) is None:
                        raise CorruptionError(f"a long key in {keyspace} is damaged")
                    yield key, bytes(value[_LENGTH_BYTES + len(key) - size :])


def _tail(value: bytes) -> bytes:
    return value[_LENGTH_BYTES : _LENGTH_BYTES + int.from_bytes(value[:_LENGTH_BYTES])]


def _stored_rows(
    view: EngineView, keyspace: str, lo: bytes, hi: bytes | None, reverse: bool
) -> Generator[Pair, None, None]:
    rows = view.iterate(keyspace, lo, hi, reverse)
    try:
        for key, value in rows:
            # This copies buffers. Unlike bytes(), it rejects a number in a damaged row.
            yield b"" + key, b"" + value
    finally:
        if hasattr(rows, "close"):
            rows.close()
