"""Maps the contract's keyspaces and keys to the rows of an engine.

Without keyspaces in the engine, each key gets its keyspace and a zero byte as a prefix.

With a key limit, a long key is split into a head and a tail. It is stored as the head
and the tail's hash, and the tail goes before the value. Rows with the same head are
adjacent and in the right place among all others, so a scan only has to sort those.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from hashlib import sha256

from revstore.common.gil import chunks, paced
from revstore.interfaces.backend import KeyspaceBatch, Pair
from revstore.interfaces.backend_tools import prefixed, survey

KEY_LIMIT_MIN = 128

_HASH_BYTES = 32
_LENGTH_BYTES = 4

Bounds = tuple[bytes, bytes | None]


class KeyLayout:
    """Encodes one keyspace's rows. A *full key* has its prefix, but is not shortened."""

    def __init__(
        self, keyspace: str, has_keyspaces: bool, key_bytes_max: int | None
    ) -> None:
        self.prefix = b"" if has_keyspaces else keyspace.encode() + b"\0"
        self.head_bytes = (key_bytes_max or sys.maxsize) - _HASH_BYTES
        """A full key of up to this length is stored as it is, and so is its value."""
        self._end = self.prefix[:-1] + b"\1" if self.prefix else None

    def bounds(self, lo: bytes, hi: bytes | None) -> Bounds:
        """Return a range of full keys."""
        return self.prefix + lo, self._end if hi is None else self.prefix + hi

    def is_exact(self, lo: bytes, hi: bytes | None) -> bool:
        """Return whether a range of full keys has the same bounds among stored keys."""
        return len(lo) <= self.head_bytes and len(hi or b"") <= self.head_bytes

    def covering(self, lo: bytes, hi: bytes | None) -> Bounds:
        """Return a range of stored keys that has every row of a range of full keys."""
        size = self.head_bytes
        end = hi if hi is None or len(hi) <= size else hi[:size] + b"\xff" * _HASH_BYTES
        return lo[:size], end

    def encode_rows(self, changes: KeyspaceBatch) -> KeyspaceBatch:
        """Return the stored form of the deletes and puts."""
        stored = KeyspaceBatch()
        stored.deletes = self.stored_keys(changes.deletes)
        prefix = self.prefix
        puts = changes.read_puts()
        if len(prefix) + survey(puts).key_bytes_max <= self.head_bytes:
            for part in chunks(puts):
                stored.puts += prefixed(prefix, part)
        else:
            stored.puts = [self._pack(prefix + k, v) for k, v in paced(puts)]
        return stored

    def stored_keys(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return the stored form of keys that have no prefix yet."""
        prefix = self.prefix
        room = self.head_bytes - len(prefix)
        return [
            prefix + key if len(key) <= room else self.shorten(prefix + key)
            for key in paced(keys)
        ]

    def shorten(self, key: bytes) -> bytes:
        """Return the stored form of a full key."""
        if len(key) <= self.head_bytes:
            return key
        return key[: self.head_bytes] + sha256(key[self.head_bytes :]).digest()

    def unpack_value(self, key: bytes, stored: bytes) -> bytes:
        """Return the value in the stored row of a long full key."""
        return b"" + stored[_LENGTH_BYTES + len(key) - self.head_bytes :]

    def unpack_key(self, head: bytes, stored: bytes) -> bytes:
        """Return the full key of a stored row whose key was shortened."""
        tail_bytes = int.from_bytes(stored[:_LENGTH_BYTES])
        return head + stored[_LENGTH_BYTES : _LENGTH_BYTES + tail_bytes]

    def _pack(self, key: bytes, value: bytes) -> Pair:
        if not (tail := key[self.head_bytes :]):
            return key, value
        return self.shorten(key), len(tail).to_bytes(_LENGTH_BYTES) + tail + value
