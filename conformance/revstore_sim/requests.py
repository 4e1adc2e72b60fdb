"""Generates random key-value requests, for both simulated and real members."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

from google.protobuf.message import Message as ProtoMessage
from msgspec.structs import replace

from revstore.proto import rpc_pb2
from revstore_sim.linearizability import Action, Operation, Value

KvRequest = tuple[str, bytes, Operation]
"""Method name, serialized request, and the operation it represents."""


@dataclass
class Requests:
    """One client's requests. Comparisons use the latest values it has seen."""

    name: str
    random: Random
    groups: int
    """Number of key groups; a transaction stays within one group."""
    group_keys: int
    now: Callable[[], float]
    _last_seen: dict[bytes, Value] = field(default_factory=dict)
    _writes: int = 0

    def choose(self) -> KvRequest:
        group = self.random.randrange(self.groups)
        keys = [b"k/%d/%d" % (group, n) for n in range(self.group_keys)]
        key = self.random.choice(keys)
        draw = self.random.random()
        if draw < 0.30:
            return self.put(key)
        if draw < 0.55:
            return self._request("Range", rpc_pb2.RangeRequest(key=key), _gets([key]))
        if draw < 0.63:
            start, end = b"k/%d/" % group, b"k/%d0" % group
            scan = rpc_pb2.RangeRequest(key=start, range_end=end)
            return self._request("Range", scan, _gets(keys))
        if draw < 0.71:
            delete = rpc_pb2.DeleteRangeRequest(key=key, prev_kv=True)
            return self._request("DeleteRange", delete, (Action("delete", key),))
        if draw < 0.92:
            return self._transaction([key], [])
        keys = self.random.sample(keys, len(keys))
        return self._transaction(keys[:2], keys[2:])

    def put(self, key: bytes) -> KvRequest:
        action = self._unique_put(key)
        return self._request("Put", _to_request(action).request_put, (action,))

    def finish(
        self, operation: Operation, method: str, response: bytes, member: str
    ) -> Operation:
        """Complete an operation with the response from ``member``."""
        parsed = getattr(rpc_pb2, f"{method}Response").FromString(response)
        values: dict[bytes, Value] = {}
        if method == "Range":
            values = {kv.key: kv.value for kv in parsed.kvs}
        elif method == "DeleteRange":
            values = {kv.key: kv.value for kv in parsed.prev_kvs}
        elif method == "Txn":
            operation = replace(operation, succeeded=parsed.succeeded)
            # Match by position, so that missing or reordered results are detected.
            results = zip(operation.executed, parsed.responses, strict=True)
            values = {
                a.key: kv.value for a, r in results for kv in r.response_range.kvs
            }
        for action in operation.executed:
            after = {"put": action.value, "get": values.get(action.key), "delete": None}
            self._last_seen[action.key] = after[action.kind]
        seen = tuple(values.get(a.key) for a in operation.executed if a.kind != "put")
        end, revision = self.now(), parsed.header.revision
        return replace(operation, end=end, seen=seen, revision=revision, member=member)

    def _unique_put(self, key: bytes) -> Action:
        self._writes += 1
        return Action("put", key, f"{self.name}.{self._writes}".encode())

    def _request(
        self, method: str, request: ProtoMessage, then: tuple[Action, ...]
    ) -> KvRequest:
        operation = Operation(self.name, self.now(), then=then)
        return method, request.SerializeToString(), operation

    def _transaction(self, writes: list[bytes], reads: list[bytes]) -> KvRequest:
        """Build a compare-and-swap on ``writes[0]`` that falls back to reading."""
        guard = writes[0], self._last_seen.get(writes[0])
        then, otherwise = (*map(self._unique_put, writes), *_gets(reads)), _gets(writes)
        request = rpc_pb2.TxnRequest(
            compare=[_equals(*guard)],
            success=map(_to_request, then),
            failure=map(_to_request, otherwise),
        )
        method, body, operation = self._request("Txn", request, then)
        return method, body, replace(operation, compares=(guard,), otherwise=otherwise)


def _gets(keys: list[bytes]) -> tuple[Action, ...]:
    return tuple(Action("get", key) for key in keys)


def _to_request(action: Action) -> rpc_pb2.RequestOp:
    if action.kind == "get":
        return rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=action.key))
    put = rpc_pb2.PutRequest(key=action.key, value=action.value)
    return rpc_pb2.RequestOp(request_put=put)


def _equals(key: bytes, value: Value) -> rpc_pb2.Compare:
    """Compare a key with a value; None means that the key must not exist."""
    if value is None:
        return rpc_pb2.Compare(key=key, target="VERSION", result="EQUAL", version=0)
    return rpc_pb2.Compare(key=key, target="VALUE", result="EQUAL", value=value)
