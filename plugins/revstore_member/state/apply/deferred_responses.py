"""Defers the slow reads for a write's response until the write has been applied.

Later writes wait for a request's changes, but not for its response. Ranges in a
transaction, and a deletion's count and previous values, can be read afterwards from an
immutable view. Members that do not send the response skip these reads.
"""

from __future__ import annotations

from typing import cast

import msgspec

from revstore.common.steps import Steps
from revstore.proto.varint import varint
from revstore.types import ApplyResult
from revstore_member.state.mvcc.store import Store

Parts = list[bytes | Steps[list[bytes]]]
"""A serialized message in parts, some of which may still have to be read."""


class DeferredResult(msgspec.Struct, frozen=True):
    """An applied request's pending result. ``steps`` must be exhausted or closed."""

    steps: Steps[ApplyResult]


Applied = ApplyResult | DeferredResult


def make_result(store: Store, revision: int, parts: Parts) -> Applied:
    """Build a committed transaction's result from its response body."""
    if (complete := _as_complete(parts)) is not None:
        return ApplyResult(revision, b"".join(complete))

    def read() -> Steps[ApplyResult]:
        return ApplyResult(revision, b"".join((yield from _read(parts))))

    # ``Store.read`` protects the views from compaction.
    return DeferredResult(store.read(lambda _: read()))


def field(tag: bytes, parts: list[bytes]) -> list[bytes]:
    """Encode a message, given in parts, as a field."""
    return [tag + varint(sum(map(len, parts))), *parts]


def deferred_field(tag: bytes, parts: Parts) -> Parts:
    """Like ``field``, for a message whose length may not be known yet."""
    if (complete := _as_complete(parts)) is not None:
        return [*field(tag, complete)]

    def read() -> Steps[list[bytes]]:
        return field(tag, (yield from _read(parts)))

    return [read()]


def _as_complete(parts: Parts) -> list[bytes] | None:
    for part in parts:
        if type(part) is not bytes:
            return None
    return cast("list[bytes]", parts)


def _read(parts: Parts) -> Steps[list[bytes]]:
    complete: list[bytes] = []
    for part in parts:
        complete += [part] if isinstance(part, bytes) else (yield from part)
    return complete
