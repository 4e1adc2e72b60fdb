"""Measures how expensive requests affect the latency seen by other clients.

A second client alternates puts and gets back to back. We report its worst latency for
each kind of expensive request, and overall.
"""

from __future__ import annotations

import select
import time
from collections import Counter
from functools import partial
from typing import Any

from google.protobuf.message import Message

from revstore.proto import rpc_pb2
from revstore_bench import remote
from revstore_bench.chores import MAINTENANCE
from revstore_bench.comparisons import Benchmark
from revstore_bench.connection import TIMEOUT_S, Connection, LoadError
from revstore_bench.measure import Sample
from revstore_bench.results import Comparison
from revstore_bench.subjects import SERVER, Subject

ALL_KEYS: dict[str, Any] = {"key": b"\0", "range_end": b"\0"}
LEASES = "/etcdserverpb.Lease/"
LEASE = 1


def _nested(width: int) -> rpc_pb2.TxnRequest:
    """Build a transaction with ``width`` nested transactions of ``width`` puts each."""
    outer = rpc_pb2.TxnRequest()
    for a in range(width):
        puts = [remote.put_op(b"n%d.%d" % (a, b)) for b in range(width)]
        outer.success.add().request_txn.success.extend(puts)
    return outer


def expensive_requests(old_revision: int) -> dict[str, tuple[str, Message]]:
    """Return the non-destructive expensive requests, by name."""
    txn = rpc_pb2.TxnRequest
    scan = partial(rpc_pb2.RangeRequest, **ALL_KEYS)
    compare = rpc_pb2.Compare(**ALL_KEYS, result=rpc_pb2.Compare.GREATER, version=0)
    sort = partial(scan, sort_target="VALUE", sort_order="ASCEND")
    sorts = [rpc_pb2.RequestOp(request_range=sort(limit=1))] * 5
    counts = [rpc_pb2.RequestOp(request_range=scan(count_only=True))] * 20
    guarded = txn(compare=[compare], success=[remote.put_op(b"z")])
    lease_keys = rpc_pb2.LeaseTimeToLiveRequest(ID=LEASE, keys=True)
    return {
        "a range": (remote.RANGE, scan()),
        "a count": (remote.RANGE, scan(count_only=True)),
        "a sort": (remote.RANGE, sort()),
        "a filter": (remote.RANGE, scan(min_mod_revision=1 << 60)),
        "an old revision": (remote.RANGE, scan(revision=old_revision)),
        "20 comparisons": (remote.TXN, txn(compare=[compare] * 20)),
        "20 counts": (remote.TXN, txn(success=counts)),
        "5 sorts and a put": (remote.TXN, txn(success=[remote.put_op(b"z"), *sorts])),
        "a hash": (MAINTENANCE + "HashKV", rpc_pb2.HashKVRequest()),
        "a backend hash": (MAINTENANCE + "Hash", rpc_pb2.HashRequest()),
        "a backup": (MAINTENANCE + "Snapshot", rpc_pb2.SnapshotRequest()),
        "defragmentation": (MAINTENANCE + "Defragment", rpc_pb2.DefragmentRequest()),
        "3,600 puts": (remote.TXN, _nested(60)),
        "a comparison and a put": (remote.TXN, guarded),
        "a nested comparison": (remote.TXN, txn(success=[{"request_txn": guarded}])),
        "a list of a lease's keys": (LEASES + "LeaseTimeToLive", lease_keys),
        "a list of leases": (LEASES + "LeaseLeases", rpc_pb2.LeaseLeasesRequest()),
    }


class InterferenceBenchmark(Benchmark):
    """Times puts and gets while expensive requests run over all keys."""

    def __init__(self, keys: int) -> None:
        title = f"one put or get at a time, during expensive requests for {keys:,} keys"
        super().__init__(Comparison("interference", title, SERVER, "max_us"))
        self._keys = keys
        self._rounds: Counter[str] = Counter()

    def sample(self, subject: Subject) -> Sample:
        sample: Sample = {}
        port = self.clusters[subject.name].members[0].port

        def measure(name: str, path: str, request: Message, seconds: float = 0) -> None:
            worst = max(latencies_during(port, path, request, seconds))
            sample[f"max_us during {name}"] = worst * 1e6

        # Deletions continue in the background after the response is sent.
        cleanup_s = self._keys / 20_000
        with Connection(port) as connection:
            is_first_round = not self._rounds[subject.name]
            self._rounds[subject.name] += 1
            leases = self._keys // 10 if is_first_round else LEASE
            remote.grant_leases(connection, leases)
            fill_revisions = self._keys // remote.TRANSACTION_KEYS
            halfway = remote.get_revision(connection) + fill_revisions // 2
            self._fill(connection)
            for name, (path, request) in expensive_requests(halfway).items():
                measure(name, path, request)
            delete = rpc_pb2.DeleteRangeRequest(**ALL_KEYS)
            measure("a deletion", remote.DELETE, delete, cleanup_s)
            self._fill(connection)
            revoke = rpc_pb2.LeaseRevokeRequest(ID=LEASE)
            measure("a revocation", LEASES + "LeaseRevoke", revoke, cleanup_s)
            revision = remote.get_revision(connection)
            compact = rpc_pb2.CompactionRequest(revision=revision, physical=True)
            measure("a compaction", remote.COMPACT, compact)
        return {"max_us": max(sample.values()), **sample}

    def _fill(self, connection: Connection) -> None:
        # Shuffle the values so that sorting by value has work to do.
        values = (b"%07d" % (n * 7919 % self._keys) * 14 for n in range(self._keys))
        puts = (remote.put_op(b"key%07d" % n, v, LEASE) for n, v in enumerate(values))
        remote.put_all(connection, puts)


def latencies_during(
    port: int, path: str, request: Message, seconds: float
) -> list[float]:
    """Time puts and gets until the request completes and ``seconds`` have passed."""
    put = rpc_pb2.PutRequest(key=b"bystander", value=b"1").SerializeToString()
    get = rpc_pb2.RangeRequest(key=b"bystander").SerializeToString()
    calls = [(remote.PUT, put), (remote.RANGE, get)]
    latencies: list[float] = []
    with Connection(port) as busy, Connection(port) as bystander:
        busy.call(path, request.SerializeToString())
        busy.flush()
        end = time.perf_counter() + seconds
        while not busy.finished or len(latencies) < 2 or time.perf_counter() < end:
            start = time.perf_counter()
            bystander.call(*calls[len(latencies) % 2])
            bystander.flush()
            while not bystander.finished:
                ready, _, _ = select.select([busy, bystander], [], [], TIMEOUT_S)
                if not ready:
                    raise LoadError("the request timed out")
                for connection in ready:
                    connection.receive()
            bystander.finished.clear()
            latencies.append(time.perf_counter() - start)
    return latencies
