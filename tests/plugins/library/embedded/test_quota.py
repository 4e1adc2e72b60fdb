"""An embedded store that has reached its quota takes writes again after each remedy."""

import os
from types import SimpleNamespace

import pytest

import revstore
from revstore.errors import DiskFullError, LimitError
from revstore.proto import rpc_pb2
from revstore_member.state.requests import Tag
from tests.support.process import wait_for

pytestmark = pytest.mark.slow

QUOTA = 2 << 20
VALUE_BYTES = 100_000
backends = pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])


def fill(store):
    with pytest.raises(
        LimitError, match="delete keys and compact, or raise quota_bytes"
    ):
        put_values(store, 100)


def put_values(store, count):
    for number in range(count):
        store.put(f"blob/{number}", os.urandom(VALUE_BYTES))


def raise_alarm(store, member_id=None):
    """Leave the store as release 0.6 did at its quota."""

    def propose(replica):
        request = rpc_pb2.AlarmRequest(
            action="ACTIVATE", memberID=member_id or replica.member_id, alarm="NOSPACE"
        )
        replica.proposer.propose_internal(Tag.ALARM, request, results.append)

    results = []
    store.run(propose)
    wait_for(lambda: results, "the alarm")


@pytest.mark.parametrize(
    ("backend", "shared"),
    [("lmdb", False), ("rocksdb", False), ("memory", False), ("lmdb", "process")],
)
def test_deleting_and_compacting_makes_room(tmp_path, backend, shared):
    """The very next write succeeds, and the quota still holds."""
    options = {"backend": backend, "shared": shared, "quota_bytes": QUOTA}
    with revstore.open(tmp_path, **options) as store:
        for _ in range(2):
            fill(store)
            store.delete(prefix="")
            store.compact()
            put_values(store, 5)


@backends
@pytest.mark.parametrize("remedy", ["raise", "delete", "deleted before"])
def test_a_stuck_store_recovers(tmp_path, backend, remedy):
    """It has an alarm of its own, and one from the backup that it was restored from."""
    with revstore.open(tmp_path, backend=backend, quota_bytes=QUOTA) as store:
        fill(store)
        raise_alarm(store)
        raise_alarm(store, member_id=7)
        if remedy == "deleted before":
            store.compact(store.delete(prefix="").revision)
    quota = 2 * QUOTA if remedy == "raise" else QUOTA
    with revstore.open(tmp_path, quota_bytes=quota) as store:
        if remedy == "delete":
            fill(store)
            store.delete(prefix="")
            store.compact()
        put_values(store, 5)


def test_root_does_not_count_on_reserved_blocks(tmp_path, monkeypatch):
    """As root in a rootless container, the store could not use them."""
    disk = SimpleNamespace(f_blocks=1 << 20, f_bfree=1 << 18, f_bavail=0, f_frsize=4096)
    monkeypatch.setattr(os, "statvfs", lambda _: disk)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    with revstore.open(tmp_path) as store, pytest.raises(DiskFullError):
        put_values(store, 1)
