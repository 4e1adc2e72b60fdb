"""revstore: an etcd-compatible, revisioned key-value store built from plugins.

As a library::

    import revstore

    with revstore.open("data") as store:
        store.put("greeting", "hello")
        print(store.get("greeting"))

Use ``revstore.connect`` instead to talk to a server or cluster, and ``revstore.aio``
for asyncio. ``revstore serve`` runs a server that works with any etcd client.
"""

import atexit
import sys

from revstore.public_names import lazy_names

__all__, __getattr__, __dir__ = lazy_names(__name__)


# Exit handlers run in reverse order, so handlers that are registered after
# importing revstore can still use their stores.
@atexit.register
def _prepare_exit() -> None:
    running = sys.modules.get("revstore_library.embedded.open_stores")
    if running is not None:
        running.close_all()
    native = sys.modules.get("revstore.common.native")
    if native is not None:
        native.leave_hubs()
