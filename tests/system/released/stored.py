"""Records a release's data directories and backup.

Run ``python -m tests.system.released.stored NAME`` for each release and each new data
format, and commit ``data/NAME``. The tests find every folder there. Never rewrite a
folder.
"""

import gzip
import json
import multiprocessing
import os
import sys
import tarfile
import tempfile
from contextlib import contextmanager
from pathlib import Path

import revstore
from tests.support.server import start_server
from tests.support.stores.released_data import (
    DATA,
    TIMEOUT_S,
    contents,
)

BACKENDS = ("lmdb", "rocksdb", "memory")
PASSWORDS = {"root": "root-password", "reader": "reader-password"}
SEGMENT_BYTES = 64 * 1024


def accounts(client):
    """Describe the users, roles and members, which only a server has."""
    auth = client.auth
    for user, password in PASSWORDS.items():
        revstore.connect(client.endpoints, user=user, password=password).close()
    return {
        "enabled": auth.status().enabled,
        "users": {user: list(auth.user_roles(user)) for user in auth.users()},
        "roles": {
            role: [f"{p.kind} {p.key} {p.end}" for p in auth.role_permissions(role)]
            for role in auth.roles()
        },
        "members": [member.name for member in client.cluster.members()],
    }


def change(store):
    """Write on top of the old data, and return the new contents."""
    before = store.count(prefix="")
    lease = min(store.leases())
    leased = store.time_to_live(lease, keys=True).keys
    store.revoke(lease)
    store.put(next(iter(store.range(prefix=""))).key, "overwritten")
    store.compact(store.revision - 1, physical=True)
    assert store.count(prefix="") == before - len(leased)
    return contents(store)


def check_embedded(directory, wanted):
    with revstore.open(directory) as store:
        assert contents(store) == wanted["contents"]
        changed = change(store)
    with revstore.open(directory) as store:
        assert contents(store) == changed


def serve(directory, backend):
    """Start a server that flushes only when it stops."""
    return start_server(
        backend,
        directory,
        wal="segment",
        settings=[f"segment.segment_bytes={SEGMENT_BYTES}"],
        backend_batch_interval="1h",
        bcrypt_cost=4,
    )


@contextmanager
def as_root(server):
    """Connect to a server that has authentication enabled."""
    account = {"user": "root", "password": PASSWORDS["root"]}
    with revstore.connect(server.url, connect_timeout_s=TIMEOUT_S, **account) as client:
        yield client


def _write_flushed_part(store):
    for lease in (1, 2, 3):
        store.lease(10**6, lease_id=lease)
        store.put(f"session/{lease}", "alive", lease=lease)
    for size in (0, 1, 127, 128, 5000, 70_000):
        store.put(f"size/{size}", b"v" * size)
        store.put(b"k" * min(size, 3000) + b"\x00\xff", str(size))
    for turn in range(90):
        store.put(f"hot/{turn % 4}", str(turn))
        if turn % 25 == 0:
            store.delete("hot/1")
    store.put_many({f"bulk/{n * 7 % 60}": "x" for n in range(60)})
    store.delete(prefix="bulk/2")
    store.compact(30)


def _write_logged_part(store):
    store.revoke(2)
    store.lease(10**6, lease_id=4)
    store.put("hot/0", "leased", lease=4)
    store.txn([], [revstore.Delete(prefix="bulk/3"), revstore.Put("größe", "✓")])
    # The last revision has one event, which is how ``contents`` finds the end.
    store.put("hot/2", "last")


def _fill_embedded(directory, backend, killed):
    options = {"wal_options": {"segment_bytes": SEGMENT_BYTES}, "backend": backend}
    with revstore.open(directory, **options) as store:
        _write_flushed_part(store)
    with revstore.open(directory, flush_interval_s=3600.0, **options) as store:
        _write_logged_part(store)
        if killed:
            os._exit(0)


def _fill_server(server):
    with revstore.connect(server.url) as client:
        _write_flushed_part(client)
    server.restart()
    with revstore.connect(server.url) as client:
        _write_logged_part(client)
        for name, password in PASSWORDS.items():
            client.auth.add_role(name)
            client.auth.add_user(name, password)
            client.auth.grant_role(name, name)
        client.auth.grant_permission("reader", "READ", prefix="hot/")
        client.auth.enable()


def describe_into(folder, client):
    """Write the file that says what every directory in ``folder`` holds."""
    document = {"contents": contents(client), "accounts": accounts(client)}
    (folder / "contents.json").write_text(json.dumps(document, indent=0) + "\n")


def _pack(directory, folder):
    def keep(entry):
        entry.uname = entry.gname = ""
        # RocksDB's LOG files describe the machine.
        return None if "/LOG" in entry.name else entry

    with tarfile.open(folder / f"{directory.name}.tar.gz", "w:gz") as tar:
        tar.add(directory, directory.name, filter=keep)


def record(folder, scratch):
    """Give every backend the same history, and save the results in a new folder."""
    folder.mkdir()
    for backend in BACKENDS:
        for ending in ("closed", "killed"):
            directory = scratch / f"embedded-{backend}-{ending}"
            writer = multiprocessing.get_context("spawn").Process(
                target=_fill_embedded, args=(directory, backend, ending == "killed")
            )
            writer.start()
            writer.join()
            assert writer.exitcode == 0, directory.name
            _pack(directory, folder)
        directory = scratch / f"server-{backend}-killed"
        with serve(directory, backend) as server:
            _fill_server(server)
        _pack(directory, folder)
    with serve(directory, backend) as server, as_root(server) as client:
        describe_into(folder, client)
        backup = b"".join(client.maintenance.snapshot())
    (folder / "backup.db.gz").write_bytes(gzip.compress(backup, mtime=0))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        record(DATA / sys.argv[1], Path(temporary))
