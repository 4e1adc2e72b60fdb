"""The calls that an owner serves besides etcd's API."""

from __future__ import annotations

from revstore.proto import rpc_pb2
from revstore_library.store import methods
from revstore_library.store.calls import Call
from revstore_library.store.methods import Method, RetryPolicy

_SERVICE = "/revstore.Sharing/"
_EMPTY = rpc_pb2.HashKVRequest()

REVISIONS = Call(
    Method(_SERVICE + "Revisions", rpc_pb2.HashKVResponse, RetryPolicy.REPEATABLE),
    _EMPTY,
    lambda response: (int(response.header.revision), int(response.compact_revision)),
)
"""Returns the current and the compact revision."""
SYNC = Call(REVISIONS.method._replace(path=_SERVICE + "Sync"), _EMPTY, lambda _: None)
FACTS_PATH = _SERVICE + "Facts"
"""Describes the store and a key to a process that is being recorded."""

LONG_PATHS = frozenset(
    method.path
    for method in (methods.COMPACT, methods.DEFRAGMENT, methods.HASH_KV, SYNC.method)
)
"""The calls whose duration depends on the size of the store."""
