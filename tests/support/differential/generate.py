"""A seeded generator of valid and invalid requests.

The key set is small to force collisions. It includes 00 and ff bytes and keys too long
for an LMDB page. ``differences`` withholds requests that would crash etcd 3.4.23
(unknown sort targets), and those that etcd would apply but revstore rejects.
"""

from __future__ import annotations

from random import Random
from typing import Any

from revstore.common.prefixes import prefix_end
from revstore.proto import rpc_pb2 as rpc
from tests.support.differential.differences import REVISION_FILTERS
from tests.support.differential.ops import (
    PROGRESS,
    TXN_OPS_MAX,
    AutoIdLease,
    CloseWatches,
    CompareHistory,
    KeepAlive,
    NegativeWatch,
    Op,
    RangeStream,
    Restart,
    Unary,
    Watch,
    create_watch,
)

PLAIN_KEYS = [bytes([letter]) for letter in b"abcdefgh"]
EDGE_CASE_KEYS = [
    b"\x00",
    b"\x00\x00",
    b"a\x00",
    b"a\x00\xff",
    b"a\xff",
    b"a\xff\xff",
    b"aa",
    b"b\x01",
    b"\xff",
    b"\xff\x00",
    b"\xff\xff",
    b"long" * 150,
    b"long" * 150 + b"\x00",
    b"longer" * 500,
]
KEYS = PLAIN_KEYS + EDGE_CASE_KEYS
LEASES = (1, 2, 7, -3, 2**62)
UNKNOWN_LEASE = 999
VALUES = (b"", b"x", b"y", b"z", b"\x00\xff", b"v" * 40, b"w" * 700)
STREAMS = 3
WATCH_IDS = (501, 502, -7, 2**40)
"""Client-chosen IDs that will not collide with server-assigned IDs."""

DEPTH_MAX = 3

REJECTED_PUT = rpc.PutRequest(key=b"c", value=b"never")


def make_txn(*requests: Any) -> rpc.TxnRequest:
    """Return an unconditional transaction."""
    fields = {
        rpc.RangeRequest: "request_range",
        rpc.PutRequest: "request_put",
        rpc.DeleteRangeRequest: "request_delete_range",
        rpc.TxnRequest: "request_txn",
    }
    return rpc.TxnRequest(success=[{fields[type(item)]: item} for item in requests])


class Generator:
    """Generates operations. The caller updates ``revision`` and ``compacted``."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.revision = 1
        self.compacted = 0

    def key(self) -> bytes:
        """A random key, occasionally empty."""
        draw = self.random.random()
        if draw < 0.01:
            return b""
        return self.random.choice(PLAIN_KEYS if draw < 0.7 else EDGE_CASE_KEYS)

    def span(self) -> tuple[bytes, bytes]:
        """A key and range_end, in any of the possible forms."""
        key = self.key()
        ends = [b""] * 4 + [prefix_end(key)] * 2 + [b"\0", b"\0", key + b"\0", key]
        form = self.random.randrange(12)
        if form == 7:
            key = b"\0"  # The whole keyspace.
        return key, ends[form] if form < len(ends) else self.key()

    def pick_revision(self) -> int:
        """A revision: usually current, else past, compacted, future or negative."""
        draw = self.random.random()
        if draw < 0.55:
            return 0
        if draw < 0.60:
            return self.random.choice([-1, -(2**63), self.compacted - 1])
        if draw < 0.64:
            return self.revision + self.random.choice([1, 2, 2**40])
        if draw < 0.70:
            return self.compacted
        return self.random.randint(max(self.compacted, 1), self.revision)

    def bound(self) -> int:
        """A revision filter bound, usually unset."""
        if self.random.random() < 0.85:
            return 0
        return self.random.randint(-1, self.revision + 1)

    def range(self, *, valid_sort: bool = True) -> rpc.RangeRequest:
        """A range request with random fields set."""
        random = self.random
        key, end = self.span()
        request = rpc.RangeRequest(
            key=key,
            range_end=end,
            revision=self.pick_revision(),
            serializable=random.random() < 0.3,
            keys_only=random.random() < 0.15,
            count_only=random.random() < 0.1,
            min_mod_revision=self.bound(),
            max_mod_revision=self.bound(),
            min_create_revision=self.bound(),
            max_create_revision=self.bound(),
        )
        if random.random() < 0.4:
            request.limit = random.choice([1, 1, 2, 3, 5, 100, -1, 2**62])
        if random.random() < 0.5:
            request.sort_target = random.randrange(5)  # type: ignore[assignment]  # raw enum value
            request.sort_order = random.randrange(3)  # type: ignore[assignment]  # raw enum value
        if not valid_sort:
            field = random.choice(["sort_order", "sort_target"])
            value = random.choice([3, 5, 9, -1]) if field == "sort_order" else 9
            setattr(request, field, value)
        return request

    def put(self) -> rpc.PutRequest:
        """A put with random flags."""
        random = self.random
        request = rpc.PutRequest(
            key=self.key(), value=random.choice(VALUES), prev_kv=random.random() < 0.3
        )
        if random.random() < 0.3:
            request.lease = random.choice([*LEASES, *LEASES, UNKNOWN_LEASE])
        if random.random() < 0.12:
            request.ignore_value = True
            if random.random() < 0.8:
                request.value = b""
        if random.random() < 0.12:
            request.ignore_lease = True
            if random.random() < 0.8:
                request.lease = 0
        return request

    def delete(self) -> rpc.DeleteRangeRequest:
        """A request to delete one key or a range."""
        key, end = self.span() if self.random.random() < 0.5 else (self.key(), b"")
        return rpc.DeleteRangeRequest(
            key=key, range_end=end, prev_kv=self.random.random() < 0.4
        )

    def compare(self) -> rpc.Compare:
        """A comparison with a random, possibly invalid, target, result and value."""
        random = self.random
        compare = rpc.Compare(key=self.key())
        if random.random() < 0.25:
            compare.key, compare.range_end = self.span()
        target = random.choice([0, 1, 2, 3, 4, 0, 1, 2, 3, 4, 9])
        compare.target = target  # type: ignore[assignment]  # raw enum value
        compare.result = random.choice([0, 1, 2, 3, 0, 1, 2, 3, 7])  # type: ignore[assignment]  # raw enum value
        union = target if random.random() < 0.93 else random.randrange(5)
        if random.random() < 0.05:
            return compare
        if union == 0:
            compare.version = random.randrange(4)
        elif union == 1:
            compare.create_revision = random.choice([0, self.pick_revision()])
        elif union == 2:
            compare.mod_revision = random.choice([0, self.pick_revision()])
        elif union == 3:
            compare.value = random.choice(VALUES)
        elif union == 4:
            compare.lease = random.choice([0, *LEASES])
        return compare

    def txn(self, depth: int = 0) -> rpc.TxnRequest:
        """A transaction, nested up to three levels deep."""
        random = self.random
        request = rpc.TxnRequest()
        for _ in range(random.choice([0, 1, 1, 1, 2, 3])):
            request.compare.append(self.compare())
        for branch in (request.success, request.failure):
            op_count = random.choice([0, 1, 1, 2, 2, 3, 4])
            if random.random() < 0.02:
                op_count = TXN_OPS_MAX - random.randrange(-1, 3)
            unused_keys = random.sample(KEYS, len(KEYS))
            for _ in range(op_count):
                branch.append(self.txn_op(depth, unused_keys))
        return request

    def txn_op(self, depth: int, unused_keys: list[bytes]) -> rpc.RequestOp:
        """One operation for a branch; most puts use a distinct key."""
        random = self.random
        draw = random.random()
        if draw < 0.005:
            return rpc.RequestOp()
        if draw < 0.45:
            put = self.put()
            if put.key and unused_keys and random.random() < 0.9:
                put.key = unused_keys.pop()
            if put.lease == UNKNOWN_LEASE and random.random() < 0.7:
                put.lease = 0
            return rpc.RequestOp(request_put=put)
        if draw < 0.58:
            delete = self.delete()
            if delete.key and unused_keys and random.random() < 0.7:
                delete.key, delete.range_end = unused_keys.pop(), b""
            return rpc.RequestOp(request_delete_range=delete)
        if draw < 0.88 or depth == DEPTH_MAX:
            request = self.range()
            if random.random() < 0.7:
                request.revision = 0
            return rpc.RequestOp(request_range=request)
        return rpc.RequestOp(request_txn=self.txn(depth + 1))

    def txn_with_bad_sort(self) -> rpc.TxnRequest:
        """A transaction that is valid except for one sort option."""
        get = rpc.RangeRequest(key=b"a", sort_order=7)  # type: ignore[arg-type]  # unknown on purpose
        txn = make_txn(REJECTED_PUT, get)
        return make_txn(txn) if self.random.random() < 0.5 else txn

    def twice_in_one_revision(self) -> rpc.TxnRequest:
        """A conflicting put and delete that etcd's interval check misses."""
        if self.random.random() < 0.5:
            delete = rpc.DeleteRangeRequest(key=b"b", range_end=b"\x00")
            return make_txn(delete, REJECTED_PUT)
        delete = rpc.DeleteRangeRequest(key=b"b", range_end=b"d")
        return make_txn(make_txn(REJECTED_PUT), make_txn(delete))

    def compaction(self) -> rpc.CompactionRequest:
        """A compaction, usually at an old revision, sometimes current or invalid."""
        random = self.random
        draw = random.random()
        if draw < 0.55:
            low = max(self.compacted, 0)
            revision = random.randint(low, max(low, self.revision - 5))
        elif draw < 0.75:
            revision = self.revision
        else:
            revision = random.choice(
                [-1, 0, self.compacted, self.revision + 1, self.compacted - 3]
            )
        return rpc.CompactionRequest(revision=revision, physical=random.random() < 0.5)

    def lease_op(self) -> Op:
        """A lease operation; TTLs are long enough that nothing expires."""
        random = self.random
        lease = random.choice([*LEASES, *LEASES, UNKNOWN_LEASE])
        draw = random.randrange(10)
        if draw < 4:
            ttl = random.choice([5000, 70_000, 10**6, 9_000_000_000])
            if random.random() < 0.1:
                ttl = 9_000_000_001
            lease_id = random.choice(LEASES)
            return Unary("LeaseGrant", rpc.LeaseGrantRequest(ID=lease_id, TTL=ttl))
        if draw < 6:
            return Unary("LeaseRevoke", rpc.LeaseRevokeRequest(ID=lease))
        if draw < 8:
            keys = random.random() < 0.7
            request = rpc.LeaseTimeToLiveRequest(ID=lease, keys=keys)
            return Unary("LeaseTimeToLive", request)
        if draw == 8:
            leases = (*LEASES, UNKNOWN_LEASE)
            return KeepAlive(tuple(random.choices(leases, k=random.randint(1, 3))))
        if random.random() < 0.2:
            return AutoIdLease(random.choice([0, -5, 1, 600]))
        return Unary("LeaseLeases", rpc.LeaseLeasesRequest())

    def watch_create(self) -> rpc.WatchRequest:
        """A watch request with random fields set."""
        random = self.random
        key, end = self.span()
        draw = random.random()
        start = 0
        if draw < 0.45:
            start = random.randint(max(self.compacted, 1), self.revision)
        elif draw < 0.55:
            start = max(self.compacted, 0)
        elif draw < 0.60:
            start = max(self.compacted - 2, 0)
        elif draw < 0.70:
            start = self.revision + random.randint(1, 30)
        filters: list[Any] = []
        if random.random() < 0.3:
            filters = random.choice([[0], [1], [0, 1], [1, 1]])
        return create_watch(
            key=key,
            range_end=end,
            start_revision=start,
            progress_notify=random.random() < 0.1,
            filters=filters,
            prev_kv=random.random() < 0.5,
            watch_id=random.choice([0, 0, 0, 0, *WATCH_IDS]),
            fragment=random.random() < 0.3,
        )

    def watch_op(self) -> Op:
        """An operation on a watch stream."""
        random = self.random
        stream = random.randrange(STREAMS)
        draw = random.random()
        if draw < 0.5:
            return Watch(stream, self.watch_create())
        if draw < 0.65:
            watch_id = random.choice([0, 1, 2, *WATCH_IDS])
            cancel = rpc.WatchCancelRequest(watch_id=watch_id)
            return Watch(stream, rpc.WatchRequest(cancel_request=cancel))
        if draw < 0.9:
            return Watch(stream, PROGRESS)
        if draw < 0.95:
            return CloseWatches(stream)
        request = self.watch_create()
        request.create_request.start_revision = random.choice([-1, -5])
        request.create_request.watch_id = 0
        return NegativeWatch(request)

    def alarm_ops(self) -> list[Op]:
        """Raise NOSPACE, try some writes, and clear it."""

        def alarm(action: str) -> Op:
            request = rpc.AlarmRequest(action=action, memberID=1, alarm="NOSPACE")
            return Unary("Alarm", request)

        get = Unary("Alarm", rpc.AlarmRequest())
        writes: list[Op] = [
            Unary("Put", self.put()),
            Unary("DeleteRange", self.delete()),
            Unary("Txn", self.txn(depth=DEPTH_MAX)),
            Unary("Txn", make_txn(make_txn(REJECTED_PUT))),
            Unary("LeaseGrant", rpc.LeaseGrantRequest(ID=7, TTL=5000)),
        ]
        # Without the alarm, the first of these two errors shows.
        failing = make_txn(
            rpc.RangeRequest(key=b"a", revision=2**40),
            rpc.PutRequest(key=b"c", lease=999),
        )
        activate, clear = alarm("ACTIVATE"), alarm("DEACTIVATE")
        return [
            activate,
            get,
            activate,
            *writes,
            clear,
            clear,
            get,
            Unary("Txn", failing),
        ]

    def compacted_deletion(self) -> list[Op]:
        """Delete a key, then compact at that revision and watch from it."""
        put = rpc.PutRequest(key=b"h", value=b"short-lived")
        deleted = self.revision + 2
        compact = rpc.CompactionRequest(revision=deleted, physical=True)
        reused_id = WATCH_IDS[0]
        return [
            Unary("Put", put),
            Unary("DeleteRange", rpc.DeleteRangeRequest(key=b"h")),
            Unary("Compact", compact),
            Watch(0, create_watch(key=b"h", start_revision=deleted, prev_kv=True)),
            Watch(
                1,
                create_watch(key=b"h", start_revision=deleted - 1, watch_id=reused_id),
            ),
            Watch(1, create_watch(key=b"g", watch_id=reused_id)),
        ]

    def next(self) -> list[Op]:
        """The next operation, or a few that belong together."""
        random = self.random
        draw = random.random() * 100
        if draw < 25:
            return [Unary("Put", self.put())]
        if draw < 32:
            return [Unary("DeleteRange", self.delete())]
        if draw < 49:
            return [Unary("Txn", self.txn())]
        if draw < 81:
            return [Unary("Range", self.range())]
        if draw < 89:
            return [self.lease_op()]
        if draw < 94:
            return [self.watch_op()]
        if draw < 95.2:
            return [Unary("Compact", self.compaction())]
        if draw < 97.7:
            revision = self.pick_revision()
            return [Unary("HashKV", rpc.HashKVRequest(revision=revision))]
        return self.rare()

    def rare(self) -> list[Op]:
        """Operations that are slow or deliberately differ from etcd 3.4.23."""
        random = self.random
        draw = random.randrange(13)
        if draw == 12:
            return self.compacted_deletion()
        if draw < 3:
            request = self.range()
            if random.random() < 0.7:
                for name in ("sort_order", "sort_target", *REVISION_FILTERS):
                    setattr(request, name, 0)
            return [RangeStream(request)]
        if draw < 5:
            return [Unary("Range", self.range(valid_sort=False))]
        if draw == 5:
            return [Unary("Txn", self.txn_with_bad_sort())]
        if draw == 6:
            return [Unary("Txn", self.twice_in_one_revision())]
        if draw == 7:
            oversized = rpc.PutRequest(key=b"a", value=bytes(1_600_000))
            return [Unary("Put", oversized)]
        if draw < 10:
            compact_all = rpc.CompactionRequest(revision=self.revision, physical=True)
            hash_kv = rpc.HashKVRequest(revision=self.revision)
            return [Unary("Compact", compact_all), Unary("HashKV", hash_kv)]
        return self.alarm_ops()

    def all_differences(self) -> list[Op]:
        """Operations that together exercise every known difference."""
        return [
            CloseWatches(2),
            Watch(2, create_watch(key=b"a", start_revision=self.revision + 40)),
            Unary("Put", rpc.PutRequest(key=b"a")),
            Watch(2, PROGRESS),
            RangeStream(rpc.RangeRequest(key=b"a", range_end=b"c", limit=3)),
            RangeStream(rpc.RangeRequest(key=b"a", sort_order="DESCEND")),
            Unary("HashKV", rpc.HashKVRequest(revision=-1)),
            NegativeWatch(create_watch(key=b"a", start_revision=-1)),
            Unary("Range", self.range(valid_sort=False)),
            Unary("Txn", self.txn_with_bad_sort()),
            Unary("Txn", self.twice_in_one_revision()),
            *self.alarm_ops(),
        ]

    def restart(self, *, kill: bool) -> list[Op]:
        """A stop or kill, with all history hashes compared before and after."""
        put = Unary("Put", rpc.PutRequest(key=b"a", value=b"before the end"))
        return [CompareHistory(), put, Restart(kill), CompareHistory()]
