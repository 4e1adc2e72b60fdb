"""Describes finished calls. Only slow and sampled calls pay for this."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any, NamedTuple

import msgspec
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from revstore.common.prefixes import prefix_end
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.proto._pool import POOL
from revstore_member.replica.serving.request_text import (
    SHOWN_BYTES_MAX,
    show,
    show_name,
)
from revstore_member.state.apply.requests import parse_txn
from revstore_member.state.auth.store import AuthStore

TXN_OPS_MAX = 8
"""A transaction is attributed to the keys of this many operations at most."""


class Finished(msgspec.Struct, frozen=True, kw_only=True):
    """A call that was answered or canceled."""

    path: str
    request: bytes
    response_bytes: int
    seconds: float
    error: str
    user: str
    address: str

    @property
    def method(self) -> str:
        return self.path.rpartition("/")[2]

    @property
    def size(self) -> int:
        return len(self.request) + self.response_bytes

    def parse(self) -> Message | None:
        """Return the request, or None if it is malformed or of an unknown type."""
        message_type = request_type(self.path)
        try:
            if message_type is rpc_pb2.TxnRequest:
                return parse_txn(self.request)
            return message_type.FromString(self.request) if message_type else None
        except (DecodeError, ApiError):
            return None


class KeyRange(NamedTuple):
    """A key or a range, cut to a bounded size. Both are empty if there is no key."""

    key: bytes = b""
    end: bytes = b""

    def whole(self) -> KeyRange:
        """Return the range of a listing, if this looks like one of its later pages.

        Clients continue at the last key plus a zero byte.
        """
        key, end = self
        if not end or not key.endswith(b"\0"):
            return self
        if end == b"\0":
            return KeyRange(end, end)
        prefix = key[: len(end)]
        return KeyRange(prefix, end) if prefix_end(prefix) == end else self

    def fields(self) -> dict[str, Any]:
        """Return the ``label``, ``key`` and ``range_end`` fields of a report."""
        label = key = show(self.key)
        end = show(self.end)
        if self.end == b"\0":
            label = "(all keys)" if self.key <= b"\0" else f"{key} .."
        elif self.end:
            is_prefix = self.key and self.end == prefix_end(self.key)
            label = f"{key}*" if is_prefix else f"{key} .. {end}"
        return {"label": label, "key": key, "range_end": end}


def key_range(key: bytes, end: bytes) -> KeyRange:
    """Cut a range. One more byte than is shown tells ``show`` that it was cut."""
    return KeyRange(key[: SHOWN_BYTES_MAX + 1], end[: SHOWN_BYTES_MAX + 1])


def key_ranges(request: Any) -> list[KeyRange]:
    """Return the distinct keys and ranges that a request names, if any."""
    if type(request) is rpc_pb2.TxnRequest:
        return _txn_ranges(request)
    # Locks and elections have a name, which is a prefix of their keys.
    key = getattr(request, "key", None) or getattr(request, "name", None)
    if not isinstance(key, bytes):
        return []
    return [key_range(key, getattr(request, "range_end", b""))]


def _txn_ranges(txn: rpc_pb2.TxnRequest) -> list[KeyRange]:
    found: dict[KeyRange, None] = {}
    for op in (txn.success or txn.failure)[:TXN_OPS_MAX]:
        if (kind := op.WhichOneof("request")) and len(found) < TXN_OPS_MAX:
            found.update(dict.fromkeys(key_ranges(getattr(op, kind))))
    compared = (key_range(c.key, c.range_end) for c in txn.compare[:TXN_OPS_MAX])
    return list(found or dict.fromkeys(compared))[:TXN_OPS_MAX]


@cache
def request_type(path: str) -> type[Message] | None:
    """Return a method's request class, or None if it is not one of etcd's."""
    method = _find_method(path)
    return GetMessageClass(method.input_type) if method else None


def response_type(path: str) -> type[Message] | None:
    """Like ``request_type``, for the response."""
    method = _find_method(path)
    return GetMessageClass(method.output_type) if method else None


def _find_method(path: str) -> Any:
    service, _, name = path[1:].partition("/")
    try:
        return POOL.FindServiceByName(service).methods_by_name[name]
    except KeyError:
        return None


def user_name(auth: AuthStore, metadata: Mapping[str, str]) -> str:
    """Return the caller's name for display, or "" if it is not authenticated."""
    try:
        info = auth.authenticate(metadata)
    except ApiError:
        return ""
    return show_name(info.username) if info else ""
