"""The reference model: the same requests, applied to a store that never crashes.

It uses the real state machine on the memory backend; other tests cover its
compatibility with etcd. Crash tests compare a recovered store against this model.
"""

from __future__ import annotations

from random import Random
from zlib import crc32

import msgspec

from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore.types import ApplyResult
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.apply.dispatch import StateMachine
from revstore_member.state.auth.store import AuthStore
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.store import Store
from revstore_memory.backend import MemoryBackend
from tests.support.clock import ManualClock
from tests.support.lease_keys import lease_keys

REQUESTS = {
    field.number: getattr(InternalRaftRequest(), field.name).__class__
    for field in InternalRaftRequest.DESCRIPTOR.fields
    if field.message_type is not None
}
"""Message classes by tag."""


class Summary(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """A comparable summary of a store's observable state."""

    revision: int
    compact_revision: int
    hash: int
    """HashKV at the current revision."""
    rows: int
    """Checksum of all live pairs, read from the current table."""
    hashes: dict[int, int]
    """HashKV at each sampled past revision."""
    past_rows: dict[int, int]
    """Checksum of the live pairs at each past revision, read through the index."""
    leases: dict[int, tuple[bytes, tuple[bytes, ...]]]
    """Each lease's stored row, which includes its TTL, and its keys."""


def summarize(store: Store, revisions: list[int]) -> Summary:
    """Summarize a store, including its state at the given past revisions."""
    leases = {}
    for key, row in store.system.scan(tables.LEASE):
        lease = tables.decode_lease_prefix(key)
        leases[lease] = (row, tuple(lease_keys(store, lease)))
    return Summary(
        revision=store.revision,
        compact_revision=store.compact_revision,
        hash=store.hash_kv(0).hash,
        rows=_rows(store, 0),
        hashes={revision: store.hash_kv(revision).hash for revision in revisions},
        past_rows={revision: _rows(store, revision) for revision in revisions},
        leases=leases,
    )


def summarize_recent(store: Store) -> Summary:
    """Summarize a store, including one recent revision if available."""
    revision = store.revision - 4
    return summarize(store, [revision] if revision > store.compact_revision > 0 else [])


def _rows(store: Store, revision: int) -> int:
    query = RangeQuery(key=b"\0", end=b"\0", revision=revision)
    return crc32(b"".join(store.range(query).kvs))


def sample_revisions(store: Store, random: Random, count: int) -> list[int]:
    """Pick random past revisions that are not compacted."""
    lowest = max(store.compact_revision + 1, 1)
    if lowest >= store.revision:
        return []
    wanted = {random.randint(lowest, store.revision) for _ in range(count)}
    return sorted(wanted - {store.revision})


class Model:
    """A store that has applied every request so far."""

    def __init__(self) -> None:
        self._backend = MemoryBackend(tables.KEYSPACES)
        self.store = Store(self._backend, StoreOptions(compaction_hashes=False))
        random = Random(0)
        clock = ManualClock()
        auth = AuthStore(self.store, clock=clock, random=random, wall_now=lambda: 0.0)
        self._machine = StateMachine(
            self.store,
            Lessor(self.store, clock, random=random),
            auth,
            Alarms(self.store),
            ClusterState(self.store),
        )

    def apply(self, tag: int, payload: bytes) -> None:
        """Apply a request, which must succeed."""
        request = REQUESTS[tag].FromString(payload)
        result = self._machine.apply(tag, request, None)
        self.store.drain_events()
        assert isinstance(result, ApplyResult), (request, result)

    def finish_compaction(self) -> None:
        """Finish pending compactions."""
        self.store.flushes.flush()
        while self.store.compaction_pending():
            self.store.compaction_step()
            self.store.flushes.flush()

    @property
    def revision(self) -> int:
        """The current revision."""
        return self.store.revision

    def close(self) -> None:
        """Release the store."""
        self.store.close()
        self._backend.close()
