"""revstore: an etcd-compatible, revisioned key-value store built from plugins.

As a library::

    import revstore

    with revstore.open("data") as store:
        store.put("greeting", "hello")
        print(store.get("greeting"))

Use ``revstore.connect`` instead to talk to a server or cluster, and ``revstore.aio``
for asyncio. ``revstore serve`` runs a server that works with any etcd client.
"""

from __future__ import annotations

import atexit
import sys
from typing import TYPE_CHECKING

from revstore.lazy import lazy_names

if TYPE_CHECKING:
    from revstore import aio, client, codecs, errors, recipes
    from revstore.common.native_faults import set_fault_handlers
    from revstore.common.prefixes import prefix_end
    from revstore.errors import ApiError, RevstoreError
    from revstore.version import __version__
    from revstore_client.retry import OutcomeUnknown
    from revstore_client.sync import connect
    from revstore_embedded.open_sync import open_store as open
    from revstore_embedded.sharing.sync import SharedStore
    from revstore_embedded.sync import EmbeddedStore
    from revstore_library.rows import Rows
    from revstore_library.sync.lease import Lease
    from revstore_library.sync.store import Store, TypedStore, View
    from revstore_library.sync.watch import Watcher
    from revstore_library.txn import Compare, Delete, Get, Operation, Put, Txn
    from revstore_library.values import (
        DeleteResult,
        EventType,
        HashResult,
        KeyValue,
        LeaseInfo,
        Position,
        PutResult,
        RangeResult,
        TxnResult,
        WatchBatch,
        WatchCanceled,
        WatchEvent,
    )
    from revstore_offline.restore import restore

__all__ = [
    "ApiError",
    "Compare",
    "Delete",
    "DeleteResult",
    "EmbeddedStore",
    "EventType",
    "Get",
    "HashResult",
    "KeyValue",
    "Lease",
    "LeaseInfo",
    "Operation",
    "OutcomeUnknown",
    "Position",
    "Put",
    "PutResult",
    "RangeResult",
    "RevstoreError",
    "Rows",
    "SharedStore",
    "Store",
    "Txn",
    "TxnResult",
    "TypedStore",
    "View",
    "WatchBatch",
    "WatchCanceled",
    "WatchEvent",
    "Watcher",
    "__version__",
    "aio",
    "client",
    "codecs",
    "connect",
    "errors",
    "open",
    "prefix_end",
    "recipes",
    "restore",
    "set_fault_handlers",
]


__getattr__, __dir__ = lazy_names(
    __name__,
    {
        "aio": "aio=",
        "client": "client=",
        "client.retry": "OutcomeUnknown",
        "client.sync": "connect",
        "codecs": "codecs=",
        "embedded.open_sync": "open=open_store",
        "embedded.sharing.sync": "SharedStore",
        "embedded.sync": "EmbeddedStore",
        "errors": "errors= ApiError RevstoreError",
        "library.rows": "Rows",
        "common.native_faults": "set_fault_handlers",
        "common.prefixes": "prefix_end",
        "library.sync.lease": "Lease",
        "library.sync.store": "Store TypedStore View",
        "library.sync.watch": "Watcher",
        "library.txn": "Compare Delete Get Operation Put Txn",
        "library.values": "DeleteResult EventType HashResult KeyValue LeaseInfo"
        " Position PutResult RangeResult TxnResult WatchBatch WatchCanceled WatchEvent",
        "offline.restore": "restore",
        "recipes": "recipes=",
        "version": "__version__",
    },
)


# Exit handlers run in reverse order, so handlers that are registered after
# importing revstore can still use their stores.
@atexit.register
def _prepare_exit() -> None:
    running = sys.modules.get("revstore_embedded.open_stores")
    if running is not None:
        running.close_all()
    native = sys.modules.get("revstore.common.native")
    if native is not None:
        native.leave_hubs()
