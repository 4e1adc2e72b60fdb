"""Finds out what a call has read and written, from its request and its response."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from random import Random
from typing import Any, Literal, Protocol

import msgspec

from revstore.proto import rpc_pb2

EffectKind = Literal["get", "range", "count", "put", "delete", "grant", "revoke"]

_LEASE_CALLS: dict[type, EffectKind] = {
    rpc_pb2.LeaseGrantRequest: "grant",
    rpc_pb2.LeaseRevokeRequest: "revoke",
}

_Step = tuple[Any, Any]
"""A range, a put or a deletion, and its response."""


class StoredPair(Protocol):
    """A pair as a protobuf message, or as the library returns it."""

    @property
    def key(self) -> bytes: ...
    @property
    def value(self) -> bytes: ...
    @property
    def create_revision(self) -> int: ...
    @property
    def lease(self) -> int: ...


class Effect(msgspec.Struct, kw_only=True):
    """Part of a call's work. One key, chosen at random, stands for all its keys."""

    kind: EffectKind
    keys: int = 0
    """Number of keys that were asked for by name, returned by a range, or written."""
    key: bytes = b""
    near: bytes = b""
    """A key of the request, which shows the prefix of an effect that has no ``key``."""
    value: bytes | None = None
    created: int = 0
    """The key's create revision; 0 if it is missing, or has not been looked up yet."""
    is_leased: bool = False
    revision: int = 0
    """The revision of a write."""
    reads: int = 0
    """Number of keys that a write's transaction has read or compared."""
    counted: int = 0
    """Number of keys in a range, including those beyond its limit."""


def pair_effect(kind: EffectKind, keys: int, pair: StoredPair) -> Effect:
    """Return the effect of reading or writing ``keys`` pairs like this one."""
    return Effect(
        kind=kind,
        keys=keys,
        key=pair.key,
        value=pair.value,
        created=pair.create_revision,
        is_leased=bool(pair.lease),
    )


def get_effect(key: bytes, pair: StoredPair | None, keys: int = 1) -> Effect:
    """Return the effect of ``keys`` gets like this one, which may be a miss."""
    if pair is None:
        return Effect(kind="get", keys=keys, key=key)
    return pair_effect("get", keys, pair)


def find_effects(request: Any, response: Any, random: Random) -> list[Effect]:
    """Return the effects of a successful call; none unless it uses keys or leases."""
    if kind := _LEASE_CALLS.get(type(request)):
        return [Effect(kind=kind)]
    gets: list[_Step] = []
    scans: list[_Step] = []
    puts: list[rpc_pb2.PutRequest] = []
    deletions: list[_Step] = []
    for asked, result in _steps(request, response):
        if isinstance(asked, rpc_pb2.RangeRequest):
            (scans if asked.range_end else gets).append((asked, result))
        elif isinstance(asked, rpc_pb2.PutRequest):
            puts.append(asked)
        elif isinstance(asked, rpc_pb2.DeleteRangeRequest) and result.deleted:
            deletions.append((asked, result))
        elif isinstance(asked, rpc_pb2.DeleteRangeRequest):
            # To the backend, deleting a missing key is a get that misses.
            gets.append((rpc_pb2.RangeRequest(key=asked.key), rpc_pb2.RangeResponse()))
    effects = [_scan(*step, random) for step in scans]
    writes = [_put(puts, random)] if puts else []
    writes += [_deletion(deletions, random)] if deletions else []
    compared = getattr(request, "compare", ())
    for write in writes:
        write.revision = response.header.revision
        write.reads = max(len(gets), len(compared))
    if gets and not writes:
        effects.append(_get(*random.choice(gets), len(gets)))
    elif compared and not writes:
        effects.append(Effect(kind="get", keys=len(compared), near=compared[0].key))
    return effects + writes


def _steps(request: Any, response: Any) -> Iterator[_Step]:
    """Yield the operations that have run, at any depth of a transaction."""
    if not isinstance(request, rpc_pb2.TxnRequest):
        yield request, response
        return
    branch = request.success if response.succeeded else request.failure
    for asked, result in zip(branch, response.responses, strict=False):
        if name := asked.WhichOneof("request"):
            answer = getattr(result, name.replace("request", "response"))
            yield from _steps(getattr(asked, name), answer)


def _get(
    request: rpc_pb2.RangeRequest, response: rpc_pb2.RangeResponse, keys: int
) -> Effect:
    if request.count_only or request.keys_only:
        return Effect(kind="get", keys=keys, near=request.key)
    return get_effect(request.key, next(iter(response.kvs), None), keys)


def _scan(
    request: rpc_pb2.RangeRequest, response: rpc_pb2.RangeResponse, random: Random
) -> Effect:
    if request.count_only or request.keys_only:
        effect = Effect(kind="count")
    elif response.kvs:
        effect = pair_effect("range", len(response.kvs), random.choice(response.kvs))
    else:
        effect = Effect(kind="range")
    effect.counted = response.count
    effect.near = request.key
    return effect


def _put(requests: Sequence[rpc_pb2.PutRequest], random: Random) -> Effect:
    put = random.choice(requests)
    return Effect(
        kind="put",
        keys=len(requests),
        key=put.key,
        value=None if put.ignore_value else put.value,
        is_leased=bool(put.lease),
    )


def _deletion(steps: Sequence[_Step], random: Random) -> Effect:
    deleted = sum(response.deleted for _, response in steps)
    return Effect(kind="delete", keys=deleted, key=random.choice(steps)[0].key)
