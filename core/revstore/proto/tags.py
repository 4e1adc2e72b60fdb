"""Wire tags for the fields that are encoded without message objects.

A tag holds a field's number and wire type (protobuf encoding guide, "Message
Structure"). Each is derived from its descriptor, and named after message and field.
"""

from __future__ import annotations

from typing import Any

from revstore.proto import kv_pb2, raft_internal_pb2, rpc_pb2
from revstore.proto.varint import varint

_VARINT, _LENGTH_DELIMITED = 0, 2


def tag(message: Any, name: str) -> bytes:
    """Return the tag of a message, bytes, string or varint field."""
    field = message.DESCRIPTOR.fields_by_name[name]
    has_length = field.type in (field.TYPE_MESSAGE, field.TYPE_BYTES, field.TYPE_STRING)
    return varint(field.number << 3 | (_LENGTH_DELIMITED if has_length else _VARINT))


def wrap(field_tag: bytes, body: bytes) -> bytes:
    """Encode a length-delimited field."""
    return field_tag + varint(len(body)) + body


KV_CREATE = tag(kv_pb2.KeyValue, "create_revision")
KV_MOD = tag(kv_pb2.KeyValue, "mod_revision")
KV_VERSION = tag(kv_pb2.KeyValue, "version")
KV_LEASE = tag(kv_pb2.KeyValue, "lease")
EVENT_KV = tag(kv_pb2.Event, "kv")
EVENT_PREV_KV = tag(kv_pb2.Event, "prev_kv")

HEADER = tag(rpc_pb2.PutResponse, "header")
"""The same in every response."""
HEADER_REVISION = tag(rpc_pb2.ResponseHeader, "revision")
RANGE_KEY = tag(rpc_pb2.RangeRequest, "key")
RANGE_KVS = tag(rpc_pb2.RangeResponse, "kvs")
PUT_PREV_KV = tag(rpc_pb2.PutResponse, "prev_kv")
DELETE_DELETED = tag(rpc_pb2.DeleteRangeResponse, "deleted")
DELETE_PREV_KVS = tag(rpc_pb2.DeleteRangeResponse, "prev_kvs")
TXN_RESPONSES = tag(rpc_pb2.TxnResponse, "responses")
OP_RANGE = tag(rpc_pb2.ResponseOp, "response_range")
OP_PUT = tag(rpc_pb2.ResponseOp, "response_put")
OP_DELETE = tag(rpc_pb2.ResponseOp, "response_delete_range")
OP_TXN = tag(rpc_pb2.ResponseOp, "response_txn")

WATCH_ID = tag(rpc_pb2.WatchResponse, "watch_id")
WATCH_COMPACT_REVISION = tag(rpc_pb2.WatchResponse, "compact_revision")
WATCH_CANCEL_REASON = tag(rpc_pb2.WatchResponse, "cancel_reason")
WATCH_EVENTS = tag(rpc_pb2.WatchResponse, "events")

ENTRY_HEADER = tag(raft_internal_pb2.InternalRaftRequest, "header")
ENTRY_ID = tag(raft_internal_pb2.RequestHeader, "ID")
ENTRY_USERNAME = tag(raft_internal_pb2.RequestHeader, "username")
ENTRY_AUTH_REVISION = tag(raft_internal_pb2.RequestHeader, "auth_revision")
