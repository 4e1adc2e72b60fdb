"""Copies a backup or a stopped member to a directory that a server can show unchanged.

The source is only read. The copy has its keys and history, but needs no login, has no
alarms, and its leases never expire. It has the source's layers.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import ExitStack
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Backend
from revstore.plugin.manager import PluginManager
from revstore.proto.lease_pb2 import Lease
from revstore_commands.offline.check import check_member
from revstore_commands.offline.member_files import MemberFiles
from revstore_commands.offline.migrate import open_etcd, read_entries
from revstore_commands.offline.replay import apply_entry, make_machine
from revstore_commands.offline.restore import build_new_cluster
from revstore_commands.offline.salvage_plan import is_request, plan_salvage
from revstore_commands.offline.versions import ETCD_DATABASE, open_database
from revstore_library.embedded.settings import make_settings
from revstore_member.backup.file import Progress
from revstore_member.backup.load import load_store
from revstore_member.replica.startup.stopped_member import SourceOptions
from revstore_member.state.auth.state import AuthState
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.store import Store

FOREVER_S = 100 * 365 * 86400


def make_copy(
    path: Path, target: Path, options: SourceOptions, progress: Progress
) -> list[str]:
    """Create ``target``; return what the copy may lack. Raises: RevstoreError."""
    plugins, notes = PluginManager(), list[str]()

    def load(backend: Backend) -> Store:
        if (path / ETCD_DATABASE).is_file():
            scratch = Path(stack.enter_context(TemporaryDirectory(dir=target.parent)))
            wal, loader = open_etcd(path, options.wal_dir, plugins, scratch, stack)
            store = loader(progress, backend)
            tail = chain.from_iterable(read_entries(wal, store.applied_index + 1, True))
            return _freeze(store, (entry.data for entry in tail if is_request(entry)))
        if not path.is_dir():
            return _freeze(
                load_store(open_database(path, stack), backend, target, progress), ()
            )
        files = MemberFiles(path, options, plugins, stack)
        if (report := check_member(files, lambda done: None)).problems:
            raise CorruptionError(f"{report.problems[0]}; run 'revstore check {path}'")
        load_files, requests = plan_salvage(files, report, notes)
        return _freeze(load_files(backend), requests)

    with ExitStack() as stack:
        build_new_cluster(make_settings(target, layer=options.layers), plugins, load)
    return notes


def _freeze(store: Store, requests: Iterable[bytes]) -> Store:
    """Apply the log's last requests, with the old permissions; then lift all limits."""
    machine = make_machine(store)
    for data in requests:
        apply_entry(machine, data)
    AuthState(store).set_enabled(False)
    for keyspace in (tables.ALARM, tables.CLUSTER):
        for key, _ in list(store.system.scan(keyspace)):
            store.system.delete(keyspace, key)
    for key, row in list(store.system.scan(tables.LEASE)):
        lease = Lease.FromString(row)
        lease.RemainingTTL = FOREVER_S
        store.system.put(tables.LEASE, key, lease.SerializeToString())
    return store
