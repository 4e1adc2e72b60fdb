"""An external log whose batches and snapshots pass through a member's layers.

    MAGIC | CRC-32 (4) | the layers' names | 0 | encoded data

All members write to this log, so it has no record of their layers, and each batch and
chunk speaks for itself. Its checksum tells the two causes of a failure apart: data that
matches it and still does not decode was written with another key.

Members without layers use this class too. They store their data as it is, and refuse
what has the ``MAGIC``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from zlib import crc32

from msgspec.structs import replace

from revstore.errors import ConfigError, CorruptionError
from revstore.interfaces.external_log import ExternalLog, LogBatch, LogHead, LogSnapshot
from revstore_member.layers.stack import Layers

MAGIC = b"\xffrevstore layers"
_BODY_START = len(MAGIC) + 4
_LINK_BYTES = 16
"""This much of a stored chunk's end is part of the next chunk's place."""


class OtherLayersError(ConfigError):
    """The external log has data that the member's layers or keys cannot read."""

    def __init__(self, problem: str) -> None:
        super().__init__(
            f"{problem}. All members of an external log need the same layers and keys. "
            "To change its layers, restore a backup to a new store"
        )


class LayeredLog(ExternalLog):
    """See ``ExternalLog``. Reads and claims may also raise ``OtherLayersError``."""

    def __init__(self, log: ExternalLog, layers: Layers | None) -> None:
        self._log = log
        self._layers = layers
        self._names = ",".join(layers.names if layers else ()).encode()
        self._appended: tuple[LogBatch, LogBatch] | None = None
        """The last batch, plain and encoded. A retry must have the same bytes (C-22)."""

    def readable_head(self) -> LogHead | None:
        """Like ``head``, but also try the snapshot, and the oldest and newest batch."""
        head = self.head()
        if head is None:
            return None
        self.read(0, 1)
        self._check_newest(head)
        if head.snapshot_index:
            with suppress(CorruptionError):  # That matters only if it is needed.
                list(islice(self.load_snapshot(), 1))
        return head

    def _check_newest(self, head: LogHead) -> None:
        self.read(max(head.last_index - 1, 0), 1)

    def claim(self, seen: LogHead, term: int, leader: int) -> bool:
        # A follower gets its entries from the leader, and may never have read one here.
        self._check_newest(seen)
        return self._log.claim(seen, term, leader)

    def read(self, after: int, bytes_max: int) -> tuple[LogHead | None, list[LogBatch]]:
        head, batches = self._log.read(after, bytes_max)
        return head, [self._decode_batch(batch) for batch in batches]

    def append(self, term: int, after: int, batch: LogBatch | None) -> LogHead | None:
        if batch is None or self._layers is None:
            return self._log.append(term, after, batch)
        if self._appended is None or self._appended[0] != batch:
            data = self._encode(batch.data, _place(batch))
            self._appended = batch, replace(batch, data=data)
        return self._log.append(term, after, self._appended[1])

    def create(self, cluster_id: int, snapshot: LogSnapshot | None = None) -> bool:
        return self._log.create(cluster_id, snapshot and self._encoded(snapshot))

    def save_snapshot(self, snapshot: LogSnapshot) -> None:
        self._log.save_snapshot(self._encoded(snapshot))

    def load_snapshot(self) -> Iterator[bytes]:
        link = b""
        for number, stored in enumerate(self._log.load_snapshot()):
            # Without layers, a later chunk may begin with any value.
            is_plain = self._layers is None and number > 0
            yield stored if is_plain else self._decode(stored, b"snapshot " + link)
            link = stored[-_LINK_BYTES:]

    def _encoded(self, snapshot: LogSnapshot) -> LogSnapshot:
        if self._layers is None:
            return snapshot
        return replace(snapshot, chunks=self._encode_chunks(snapshot.chunks))

    def _encode_chunks(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        link = b""
        for chunk in chunks:
            yield (stored := self._encode(chunk, b"snapshot " + link))
            link = stored[-_LINK_BYTES:]

    def _encode(self, data: bytes, place: bytes) -> bytes:
        assert self._layers is not None
        body = self._names + b"\0" + self._layers.encode(data, place)
        return MAGIC + _checksum(body, place) + body

    def _decode_batch(self, batch: LogBatch) -> LogBatch:
        try:
            data = self._decode(batch.data, _place(batch))
        except CorruptionError:
            data = b""  # Consensus reports this as it does any damaged batch.
        return batch if data is batch.data else replace(batch, data=data)

    def _decode(self, stored: bytes, place: bytes) -> bytes:
        names, data = b"", stored
        has_magic = stored.startswith(MAGIC)
        if has_magic or self._layers is not None:
            body = stored[_BODY_START:]
            has_checksum = stored[len(MAGIC) : _BODY_START] == _checksum(body, place)
            # Plain data has neither, so a checksum alone means that the magic is damaged.
            if has_checksum != has_magic:
                raise CorruptionError("checksum mismatch")
            if has_magic:
                names, _, data = body.partition(b"\0")
        if names != self._names:
            raise OtherLayersError(
                f"the external log has data with {_describe(names)}, but this member "
                f"has {_describe(self._names)}"
            )
        try:
            return data if self._layers is None else self._layers.decode(data, place)
        except CorruptionError as exc:
            raise OtherLayersError(f"cannot read the external log: {exc}") from exc

    # ----- unchanged

    def head(self) -> LogHead | None:
        return self._log.head()

    def confirm(self, term: int, after: int) -> LogHead | None:
        return self._log.confirm(term, after)

    def mark_lost(self, reason: str) -> None:
        self._log.mark_lost(reason)

    def confirm_loss(self, cluster_id: int, index: int, term: int) -> str:
        return self._log.confirm_loss(cluster_id, index, term)

    def warnings(self) -> list[str]:
        return self._log.warnings()

    def slowdowns(self) -> list[str]:
        return self._log.slowdowns()

    def address(self) -> str:
        return self._log.address()

    def expect(self, cluster_id: int) -> None:
        self._log.expect(cluster_id)

    def destroy(self) -> None:
        self._log.destroy()

    def close(self) -> None:
        self._log.close()


def _place(batch: LogBatch) -> bytes:
    return b"batch %d %d %d" % (batch.first_index, batch.last_index, batch.term)


def _checksum(body: bytes, place: bytes) -> bytes:
    return crc32(body, crc32(place)).to_bytes(4, "big")


def _describe(names: bytes) -> str:
    return f"layer {names.decode(errors='replace')!r}" if names else "no layer"
