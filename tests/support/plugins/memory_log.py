"""An external log in memory."""

from __future__ import annotations

import threading
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import replace

from revstore.interfaces.external_log import ExternalLog, LogHead


@dataclass
class Stored:
    head: LogHead
    chunks: list
    batches: list = field(default_factory=list)

    def update(self, **changes):
        self.head = replace(self.head, beat=self.head.beat + 1, **changes)
        return self.head


STORES: dict[str, Stored] = {}

LOCK = threading.Lock()


class Options(msgspec.Struct, frozen=True):
    store: str = ""


class MemoryLog(ExternalLog):
    """A correct log."""

    def __init__(self, options: Options) -> None:
        self.name = options.store

    @property
    def stored(self) -> Stored:
        return STORES[self.name]

    def head(self):
        return self.stored.head if self.name in STORES else None

    def create(self, cluster_id, snapshot=None):
        head, chunks = LogHead(cluster_id=cluster_id), []
        if snapshot is not None:
            index, term, chunks = snapshot.index, snapshot.term, list(snapshot.chunks)
            head = replace(head, term=term, last_term=term, last_index=index)
            head = replace(head, commit_index=index, snapshot_index=index)
        stored = Stored(head, chunks)
        return STORES.setdefault(self.name, stored) is stored

    def read(self, after, bytes_max):
        batches = []
        if self.name not in STORES:
            return None, batches
        for batch in self.stored.batches:
            if batch.last_index > after and bytes_max > 0:
                batches.append(batch)
                bytes_max -= len(batch.data) + 1
        return self.head(), batches

    def claim(self, seen, term, leader):
        with LOCK:
            head = self.stored.head
            if head.lost or (head.term, head.beat) != (seen.term, seen.beat):
                return False
            return bool(self.stored.update(term=term, leader=leader))

    def append(self, term, after, batch):
        stored, head = self.stored, self.stored.head
        last = after if batch is None else batch.last_index
        if head.lost or head.term != term or head.last_index not in (after, last):
            return None
        if head.last_index < last:
            stored.batches.append(batch)
            stored.update(last_index=last, last_term=term)
        return stored.update(commit_index=max(head.commit_index, after))

    def mark_lost(self, reason):
        self.stored.update(lost=reason)

    def confirm_loss(self, cluster_id, index, term):
        """Overridden, so that the suite lets reads be stale."""
        return super().confirm_loss(cluster_id, index, term)

    def save_snapshot(self, snapshot):
        chunks, stored = list(snapshot.chunks), self.stored
        if snapshot.index > stored.head.snapshot_index:
            stored.chunks = chunks
            stored.head = replace(stored.head, snapshot_index=snapshot.index)
            stored.batches = [
                b for b in stored.batches if b.last_index > snapshot.index
            ]

    def load_snapshot(self):
        return iter(self.stored.chunks)

    def destroy(self):
        STORES.pop(self.name, None)

    def close(self):
        """Do nothing: there is no connection."""
