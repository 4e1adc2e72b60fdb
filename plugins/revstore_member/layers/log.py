"""A write-ahead log whose entries' data passes through a layer."""

from __future__ import annotations

from collections.abc import Sequence

from revstore.interfaces.layer import Layer
from revstore.interfaces.wal import OnDurable, Wal, WalRecovery, WalStats
from revstore.types import Entry, HardState, SnapshotMeta


def decode_entry(layer: Layer, entry: Entry) -> Entry:
    """Return a stored entry as it was appended. Raises: StorageError."""
    data = layer.decode(entry.data, _place(entry))
    return Entry(entry.term, entry.index, data, entry.type)


class LayeredWal(Wal):
    """See ``Wal``. The hard state, the markers and the metadata are stored as they are."""

    def __init__(self, wal: Wal, layer: Layer) -> None:
        self._wal = wal
        self._layer = layer
        self.capabilities = wal.capabilities

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        self._wal.append(hard_state, self._encode(entries), on_durable)

    def append_here(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        self._wal.append_here(hard_state, self._encode(entries), on_durable)

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        entries = []
        size = 0
        for stored in self._wal.read(lo, hi, bytes_max):
            entries.append(entry := decode_entry(self._layer, stored))
            size += len(entry.data)
            if 0 < bytes_max < size:  # Compressed entries take far less than that.
                break
        return entries

    def _encode(self, entries: Sequence[Entry]) -> list[Entry]:
        encode = self._layer.encode
        return [
            Entry(each.term, each.index, encode(each.data, _place(each)), each.type)
            for each in entries
        ]

    def recovery(self) -> WalRecovery:
        return self._wal.recovery()

    def stats(self) -> WalStats:
        return self._wal.stats()

    def sync(self) -> None:
        self._wal.sync()

    def save_snapshot(self, meta: SnapshotMeta) -> None:
        self._wal.save_snapshot(meta)

    def purge_to(self, index: int) -> None:
        self._wal.purge_to(index)

    def first_index(self) -> int:
        return self._wal.first_index()

    def last_index(self) -> int:
        return self._wal.last_index()

    def term(self, index: int) -> int | None:
        return self._wal.term(index)

    def close(self) -> None:
        self._wal.close()


def _place(entry: Entry) -> bytes:
    return b"entry %d %d %d" % (entry.index, entry.term, entry.type)
