"""revstore restores etcd's backups, and etcd restores revstore's."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

import revstore
from revstore.cli.main import main
from revstore.proto import rpc_pb2 as r
from tests.plugins.commands.offline.saving import save
from tests.support.etcd import EtcdProcess, needs_tools, start_etcd, tool
from tests.support.process import run_command
from tests.support.server import ServerProcess, start_server
from tests.support.servers.content import Api, dump_state, fill

pytestmark = [pytest.mark.slow, needs_tools]


class EtcdBackup(msgspec.Struct):
    """A backup file and the client-visible state when it was taken."""

    file: Path
    state: dict[str, Any]


def restore_in_etcd(file: Path, data_dir: Path, *flags: str) -> EtcdProcess:
    """Restore a backup into a real etcd and start it."""
    flags += (f"--data-dir={data_dir}",)
    run_command(tool("etcdutl"), "snapshot", "restore", file, *flags)
    return start_etcd(data_dir, binary=tool("etcd"), name="default")


def restore(file: Path, data_dir: Path, backend: str, *flags: str) -> ServerProcess:
    """Restore a backup into a revstore server, exactly as etcdutl would, and start it."""
    flags += () if "--mark-compacted" in flags else ("--exact-revisions",)
    flags += (f"--data-dir={data_dir}", f"--backend={backend}")
    assert main(["restore", str(file), *flags]) == 0
    return start_server(backend, data_dir)


@contextmanager
def restore_both(file: Path, workdir: Path, *flags: str) -> Iterator[tuple[Api, Api]]:
    """Restore a backup into revstore and etcd, and yield a root client for each."""
    with (
        restore(file, workdir / "ours", "lmdb", *flags) as server,
        restore_in_etcd(file, workdir / "theirs", *flags) as etcd,
        Api(server.address) as ours,
        Api(etcd.address) as theirs,
    ):
        yield ours.log_in(), theirs.log_in()


@pytest.fixture(scope="module")
def from_etcd(tmp_path_factory: pytest.TempPathFactory) -> EtcdBackup:
    """A backup of a real etcd that holds every kind of data."""
    directory = tmp_path_factory.mktemp("etcd")
    etcd = start_etcd(directory / "data", binary=tool("etcd"), bcrypt_cost=4)
    with etcd, Api(etcd.address) as api:
        fill(api)
        return EtcdBackup(save(etcd.url, directory / "snapshot.db"), dump_state(api))


@pytest.mark.sample("lmdb")
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
def test_round_trip_from_etcd(
    tmp_path: Path, from_etcd: EtcdBackup, backend: str
) -> None:
    """Revisions, hashes, leases and users survive etcd -> revstore -> etcd."""
    server = restore(from_etcd.file, tmp_path / "ours", backend)
    with server, Api(server.address) as api:
        # A restore leaves out the NOSPACE alarm.
        assert dump_state(api.log_in()) == from_etcd.state | {"alarms": []}
        api.put_bypassing_alarm("after the restore")
        file, expected = save(server.url, tmp_path / "snapshot.db"), dump_state(api)
    with restore_in_etcd(file, tmp_path / "theirs") as etcd, Api(etcd.address) as api:
        assert dump_state(api.log_in()) == expected
        api.put_bypassing_alarm("both")


def test_bumped_revisions(tmp_path: Path, from_etcd: EtcdBackup) -> None:
    """``--bump-revision --mark-compacted`` matches etcd, even when applied twice."""
    flags = ("--bump-revision=1000", "--mark-compacted")
    with restore_in_etcd(from_etcd.file, tmp_path / "first", *flags) as etcd:
        bumped = save(etcd.url, tmp_path / "bumped.db")
    with restore_both(bumped, tmp_path, *flags) as (ours, theirs):
        for api in (ours, theirs):
            assert api.put_bypassing_alarm("the restore") == 2041
        assert dump_state(ours) == dump_state(theirs)


def test_compaction_after_restore(tmp_path: Path, from_etcd: EtcdBackup) -> None:
    """After a restore, compaction leaves the same data in revstore and etcd."""
    with restore_both(from_etcd.file, tmp_path) as (ours, theirs):
        for api in (ours, theirs):
            revision = from_etcd.state["revision"]
            for compacted in (revision - 1, revision):
                api("KV/Compact", revision=compacted, physical=True)
            api.put_bypassing_alarm("the restore")
        assert dump_state(ours) == dump_state(theirs)


def test_key_changed_twice_in_a_revision(tmp_path: Path) -> None:
    """Events and hashes survive a restore if etcd changed a key twice in one txn."""
    put = r.RequestOp(request_put=r.PutRequest(key=b"twice", value=b"1"))
    delete = r.RequestOp(
        request_delete_range=r.DeleteRangeRequest(key=b"twice", range_end=b"\0")
    )
    etcd = start_etcd(tmp_path / "etcd", binary=tool("etcd"))
    with etcd, Api(etcd.address) as theirs:
        for ops in ([put, delete], [put, delete], [delete, put], [delete, put]):
            theirs("KV/Txn", success=ops)
        file = save(etcd.url, tmp_path / "db", user="")
        server = restore(file, tmp_path / "ours", "lmdb")
        with server, Api(server.address) as ours:
            assert ours.put("other", "1") == theirs.put("other", "1") == 6
            assert ours.events(2, 6) == theirs.events(2, 6)
            assert dump_state(ours) == dump_state(theirs)
            for api in (ours, theirs):
                api("KV/Compact", revision=6, physical=True)
            assert dump_state(ours) == dump_state(theirs)


@pytest.mark.parametrize("writes", [0, 1])
def test_etcd_restores_a_store_that_has_jumped(tmp_path: Path, writes: int) -> None:
    """It has the same revision, history and hash, even before the first write."""
    file = tmp_path / "backup.db"
    for number in range(3):
        if number:
            revstore.restore(file, tmp_path / f"{number}")
        with revstore.open(tmp_path / f"{number}") as store:
            for _ in range(writes if number else 1):
                store.put("key", f"{number}")
            store.backup(file)
            expected = store.hash_kv(), list(store.range()), list(store.history("key"))
    with (
        restore_in_etcd(file, tmp_path / "etcd") as etcd,
        revstore.connect(etcd.url) as client,
    ):
        found = client.hash_kv(), list(client.range()), list(client.history("key"))
        assert found == expected
