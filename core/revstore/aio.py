"""The asyncio API, which mirrors ``revstore`` with ``Async``-prefixed classes::

    import revstore.aio

    async with revstore.aio.open("data") as store:
        await store.put("greeting", "hello")

``open`` opens an embedded store; ``connect`` connects to a server or cluster.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from revstore.lazy import lazy_names

if TYPE_CHECKING:
    from revstore.common.closing import AsyncOpening
    from revstore_client.aio import connect
    from revstore_embedded.aio import AsyncEmbeddedStore
    from revstore_embedded.open_aio import open_store as open
    from revstore_embedded.sharing.aio import AsyncSharedStore
    from revstore_library.aio.lease import AsyncLease
    from revstore_library.aio.store import AsyncStore, AsyncTypedStore, AsyncView
    from revstore_library.aio.watch import AsyncWatcher
    from revstore_library.rows import AsyncRows

__all__ = [
    "AsyncEmbeddedStore",
    "AsyncLease",
    "AsyncOpening",
    "AsyncRows",
    "AsyncSharedStore",
    "AsyncStore",
    "AsyncTypedStore",
    "AsyncView",
    "AsyncWatcher",
    "connect",
    "open",
]

__getattr__, __dir__ = lazy_names(
    __name__,
    {
        "client.aio": "connect",
        "common.closing": "AsyncOpening",
        "embedded.aio": "AsyncEmbeddedStore",
        "embedded.open_aio": "open=open_store",
        "embedded.sharing.aio": "AsyncSharedStore",
        "library.aio.lease": "AsyncLease",
        "library.aio.store": "AsyncStore AsyncTypedStore AsyncView",
        "library.aio.watch": "AsyncWatcher",
        "library.rows": "AsyncRows",
    },
)
