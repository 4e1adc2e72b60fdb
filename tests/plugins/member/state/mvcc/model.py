"""Reference model of etcd's store: a list of every version of every key.

The real store is compared against it. It favors readability over speed and memory use,
so that each rule is evident from the code.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import google_crc32c

from revstore import errors
from revstore.proto import rpc_pb2
from revstore.proto.kv_pb2 import KeyValue
from tests.support.requests.key_ranges import in_range

Row = tuple[int, int, bool, KeyValue]
"""Main revision, sub-revision, deleted, and the pair (only the key for a deletion)."""


class Model:
    """The store's entire history."""

    def __init__(self) -> None:
        self.revision = 1
        self.compact_revision = -1
        self.compactions: list[tuple[int, int]] = []
        self.rows: list[Row] = []
        self.leases: set[int] = set()
        self.changed = 0
        """Number of changes in the current transaction."""

    @property
    def oldest_revision(self) -> int:
        return max(self.compact_revision, 1)

    def apply(self, request: Any) -> Any:
        """Apply and commit a request, and return its response."""
        response: Any = rpc_pb2.CompactionResponse()
        match request:
            case rpc_pb2.LeaseGrantRequest():
                self.leases.add(request.ID)
            case rpc_pb2.CompactionRequest():
                self.compact(request.revision)
            case rpc_pb2.PutRequest():
                self.check_put(request)
                response = self.put(request)
            case rpc_pb2.DeleteRangeRequest():
                response = self.delete(request)
            case _:
                response = self.txn(request)
        self.revision += bool(self.changed)
        self.changed = 0
        return response

    def newest_rows(self, revision: int) -> list[Row]:
        """Return each key's last change up to a revision, in key order."""
        newest = {row[3].key: row for row in self.rows if row[0] <= revision}
        return [newest[key] for key in sorted(newest)]

    def state(self, revision: int) -> dict[bytes, KeyValue]:
        rows = self.newest_rows(revision)
        return {kv.key: kv for _, _, deleted, kv in rows if not deleted}

    def now(self) -> dict[bytes, KeyValue]:
        """Return the live pairs, including the current transaction's changes."""
        return self.state(self.revision + 1)

    def select(self, request: Any, revision: int) -> list[KeyValue]:
        """Return the pairs in a request's key range, as of a revision."""
        pairs = self.state(revision).values()
        return [kv for kv in pairs if in_range(kv.key, request.key, request.range_end)]

    def range(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        current = self.revision + bool(self.changed)
        if request.revision > self.revision:
            raise errors.FUTURE_REV.fresh()
        if 0 < request.revision < self.compact_revision:
            raise errors.COMPACTED.fresh()
        matched = self.select(request, max(request.revision, 0) or current)
        response = rpc_pb2.RangeResponse(count=len(matched))
        response.header.revision = current
        if request.count_only:
            return response
        min_mod, max_mod = request.min_mod_revision, request.max_mod_revision
        min_create, max_create = (
            request.min_create_revision,
            request.max_create_revision,
        )
        limit, filtered = (
            max(request.limit, 0),
            min_mod or max_mod or min_create or max_create,
        )
        if limit and request.sort_order == 0 and not filtered:
            matched = matched[: limit + 1]
        matched = [
            kv
            for kv in matched
            if min_mod <= kv.mod_revision <= (max_mod or current)
            and min_create <= kv.create_revision <= (max_create or current)
        ]
        name = ["key", "version", "create_revision", "mod_revision", "value"]
        field = name[request.sort_target]
        matched.sort(key=lambda kv: getattr(kv, field), reverse=request.sort_order == 2)
        if limit and len(matched) > limit:
            matched = matched[:limit]
            response.more = True
        for kv in matched:
            response.kvs.add().CopyFrom(kv)
            if request.keys_only:
                response.kvs[-1].value = b""
        return response

    def check_put(self, request: rpc_pb2.PutRequest) -> None:
        if request.lease and request.lease not in self.leases:
            raise errors.LEASE_NOT_FOUND.fresh()
        needs_key = request.ignore_value or request.ignore_lease
        if needs_key and request.key not in self.now():
            raise errors.KEY_NOT_FOUND.fresh()

    def put(self, request: rpc_pb2.PutRequest) -> rpc_pb2.PutResponse:
        main = self.revision + 1
        old = self.now().get(request.key)
        kv = KeyValue(key=request.key, mod_revision=main)
        kv.create_revision = old.create_revision if old else main
        kv.version = old.version + 1 if old else 1
        kv.value = old.value if old and request.ignore_value else request.value
        kv.lease = old.lease if old and request.ignore_lease else request.lease
        self.rows.append((main, self.changed, False, kv))
        self.changed += 1
        response = rpc_pb2.PutResponse(prev_kv=old if request.prev_kv else None)
        response.header.revision = main
        return response

    def delete(
        self, request: rpc_pb2.DeleteRangeRequest
    ) -> rpc_pb2.DeleteRangeResponse:
        main = self.revision + 1
        matched = self.select(request, main)
        for kv in matched:
            self.rows.append((main, self.changed, True, KeyValue(key=kv.key)))
            self.changed += 1
        response = rpc_pb2.DeleteRangeResponse(deleted=len(matched))
        response.prev_kvs.extend(matched if request.prev_kv else [])
        response.header.revision = self.revision + bool(self.changed)
        return response

    def txn(self, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        plan = list(self.operations(request))
        for op in plan:
            if op.HasField("request_put"):
                self.check_put(op.request_put)
            if revision := op.request_range.revision:
                if revision > self.revision:
                    raise errors.FUTURE_REV.fresh()
                if revision < self.compact_revision:
                    raise errors.COMPACTED.fresh()
        return self.run(request)

    def operations(self, request: rpc_pb2.TxnRequest) -> Iterator[rpc_pb2.RequestOp]:
        """Yield the operations in the branches taken, at every depth."""
        succeeded = all(map(self.holds, request.compare))
        for op in request.success if succeeded else request.failure:
            yield op
            yield from self.operations(op.request_txn)

    def run(self, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        succeeded = all(map(self.holds, request.compare))
        txn_response = rpc_pb2.TxnResponse(succeeded=succeeded)
        txn_response.header.SetInParent()
        for op in request.success if succeeded else request.failure:
            response = txn_response.responses.add()
            if op.HasField("request_range"):
                response.response_range.CopyFrom(self.range(op.request_range))
            elif op.HasField("request_put"):
                response.response_put.CopyFrom(self.put(op.request_put))
            elif op.HasField("request_delete_range"):
                deleted = self.delete(op.request_delete_range)
                response.response_delete_range.CopyFrom(deleted)
            else:
                response.response_txn.CopyFrom(self.run(op.request_txn))
        return txn_response

    def holds(self, compare: rpc_pb2.Compare) -> bool:
        # Even nested comparisons see the state from before the transaction.
        pairs = self.select(compare, self.revision)
        if not pairs:
            return compare.target != 3 and self.holds_for(compare, KeyValue())
        return all(self.holds_for(compare, kv) for kv in pairs)

    def holds_for(self, compare: rpc_pb2.Compare, kv: KeyValue) -> bool:
        names = ["version", "create_revision", "mod_revision", "value", "lease"]
        name = names[compare.target]
        left, right = getattr(kv, name), getattr(compare, name)
        verdicts = [left == right, left > right, left < right, left != right]
        return bool(verdicts[compare.result])

    def compact(self, revision: int) -> None:
        if revision <= self.compact_revision:
            raise errors.COMPACTED.fresh()
        if revision > self.revision:
            raise errors.FUTURE_REV.fresh()
        self.compactions.append((self.compact_revision, revision))
        self.compact_revision = revision

    def hash_kv(self, revision: int, compacted: int, compacting: bool = False) -> int:
        """Return HashKV at ``revision`` for a store compacted at ``compacted``.

        With ``compacting``, compute it as a compaction at ``revision`` does, keeping
        the deletions at that revision.
        """
        keep = {
            (main, sub)
            for main, sub, deleted, _ in self.newest_rows(revision)
            if not deleted or (compacting and main == revision)
        }
        survivors = {row[:2] for row in self.newest_rows(compacted) if not row[2]}
        survivors &= keep or survivors
        data = b"key"
        for main, sub, deleted, kv in self.rows:
            if main <= revision and (main > compacted or (main, sub) in survivors):
                data += main.to_bytes(8, "big") + b"_" + sub.to_bytes(8, "big")
                data += (b"t" if deleted else b"") + kv.SerializeToString()
        return int(google_crc32c.value(data))

    def rows_after_compaction(self, revision: int) -> list[Row]:
        """Return the rows that remain after a physical compaction."""
        kept = [r for r in self.newest_rows(revision) if not r[2] or r[0] == revision]
        return kept + [row for row in self.rows if row[0] > revision]
