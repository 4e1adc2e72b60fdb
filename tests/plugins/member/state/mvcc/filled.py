"""A store with two flushed versions of many keys."""

from revstore.plugin.manager import PluginManager
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import KEYSPACES
from tests.plugins.member.state.mvcc.damaged import key_of
from tests.support.store import put

KEYS = [key_of(number) for number in range(2000)]


def open_filled(path, kind="lmdb"):
    options = {"map_bytes": 1 << 20} if kind == "lmdb" else {}
    store = Store(PluginManager().make_backend(kind, path, KEYSPACES, options))
    for key in KEYS * 2:
        put(store, key)
    store.flushes.flush()
    return store
