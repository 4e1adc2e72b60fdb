"""A backend whose values pass through a layer.

It lies below the store's checksums, so those, the quota's ledger and the parking of rows
all work on plain values. Its snapshots lend no rows and no pages, so no kernel meets an
encoded value. It does not forward methods by default: one that it does not know of could
write a value as it is.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from pathlib import Path

from revstore.common.gil import paced
from revstore.interfaces.backend import (
    Backend,
    BackendStats,
    Durability,
    Pair,
    Snapshot,
    SortedRows,
    WriteBatch,
)
from revstore.interfaces.layer import Layer


def place_prefix(keyspace: str) -> bytes:
    """Return what precedes a row's key in its place."""
    return b"row %b " % keyspace.encode()


def layer_of(backend: Backend) -> Layer | None:
    """Return a backend's layer, for the temporary files of whatever fills it."""
    return backend.layer if isinstance(backend, LayeredBackend) else None


class LayeredBackend(Backend):
    """See ``Backend``."""

    def __init__(self, engine: Backend, layer: Layer) -> None:
        self._engine = engine
        self.layer = layer
        self.capabilities = engine.capabilities

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        encoded = WriteBatch()
        for name, changes in batch.keyspaces.items():
            part = encoded.keyspace(name)
            part.puts = _encode(self.layer, name, changes.read_puts())
            part.deletes = changes.deletes
            part.delete_ranges = changes.delete_ranges
        self._engine.write(encoded, durability)

    def write_sorted(self, parts: Sequence[SortedRows], durability: Durability) -> None:
        encoded = [_EncodedRows(self.layer, part) for part in parts]
        self._engine.write_sorted(encoded, durability)

    def snapshot(self) -> Snapshot:
        return _LayeredSnapshot(self._engine.snapshot(), self.layer)

    def sync(self) -> None:
        self._engine.sync()

    def stats(self) -> BackendStats:
        return self._engine.stats()

    def batch_rows(self, keyspace: str) -> int:
        return self._engine.batch_rows(keyspace)

    def prepare_writes(self) -> None:
        self._engine.prepare_writes()

    def set_quota(self, size_bytes: int) -> None:
        self._engine.set_quota(size_bytes)

    def checkpoint(self, path: Path) -> None:
        self._engine.checkpoint(path)

    def compact(self) -> Generator[None, None, None]:
        return self._engine.compact()

    def verify(self) -> list[str]:
        return self._engine.verify()

    def close(self) -> None:
        self._engine.close()


class _LayeredSnapshot(Snapshot):
    def __init__(self, engine: Snapshot, layer: Layer) -> None:
        self._engine = engine
        self._decode = layer.decode

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        stored = self._engine.get(keyspace, key)
        if stored is None:
            return None
        return self._decode(stored, place_prefix(keyspace) + key)

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        decode, prefix = self._decode, place_prefix(keyspace)
        rows = zip(keys, self._engine.get_many(keyspace, keys), strict=True)
        return [
            None if stored is None else decode(stored, prefix + key)
            for key, stored in rows
        ]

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
        decode, prefix = self._decode, place_prefix(keyspace)
        for pairs in self._engine.scan(
            keyspace, lo, hi, reverse=reverse, limit=limit, chunk=chunk
        ):
            yield [(key, decode(stored, prefix + key)) for key, stored in pairs]

    def get_neighbors(
        self, keyspace: str, key: bytes
    ) -> tuple[Pair | None, Pair | None]:
        prefix = place_prefix(keyspace)
        before, after = (
            pair and (pair[0], self._decode(pair[1], prefix + pair[0]))
            for pair in self._engine.get_neighbors(keyspace, key)
        )
        return before, after

    def scan_keys(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> list[bytes]:
        return self._engine.scan_keys(keyspace, lo, hi, limit)

    def count(self, keyspace: str, lo: bytes, hi: bytes | None) -> int:
        return self._engine.count(keyspace, lo, hi)

    def count_some(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> tuple[int, bytes | None]:
        return self._engine.count_some(keyspace, lo, hi, limit)

    def allow_cutoff(self) -> None:
        self._engine.allow_cutoff()

    def close(self) -> None:
        self._engine.close()


class _EncodedRows:
    """See ``SortedRows``."""

    def __init__(self, layer: Layer, rows: SortedRows) -> None:
        self.keyspace = rows.keyspace
        self.key_bytes_min = rows.key_bytes_min
        self.key_bytes_max = rows.key_bytes_max
        self._pairs = _encode(layer, rows.keyspace, rows.pairs())
        self.size_bytes = sum(len(key) + len(value) for key, value in self._pairs)

    def pairs(self, prefix: bytes = b"") -> list[Pair]:
        return [(prefix + key, value) for key, value in self._pairs]


def _encode(layer: Layer, keyspace: str, pairs: Sequence[Pair]) -> list[Pair]:
    encode, prefix = layer.encode, place_prefix(keyspace)
    return [(key, encode(value, prefix + key)) for key, value in paced(pairs)]
