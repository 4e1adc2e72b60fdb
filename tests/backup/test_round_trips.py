"""revstore restores etcd's backups, and etcd restores revstore's."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

import msgspec
import pytest

from revstore.embedded.settings import make_settings
from revstore.offline.restore import restore_snapshot
from revstore.plugin.manager import PluginManager
from revstore.proto import rpc_pb2 as r
from tests.backup.content import Api, facts, fill
from tests.support.etcd import NO_TOOLS, EtcdProcess, start_etcd, tool
from tests.support.server import start_server

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(tool("etcd") is None, reason=NO_TOOLS),
]

BACKENDS = ("lmdb", "rocksdb", "memory")


class Saved(msgspec.Struct):
    """A backup file and the client-visible state when it was taken."""

    file: Path
    facts: dict[str, Any]


def run(name: str, *arguments: object) -> str:
    """Run an etcd tool, assert that it succeeds, and return its output."""
    command = [str(tool(name)), *map(str, arguments)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, (command, result.stderr)
    return result.stdout


def save(url: str, api: Api, file: Path) -> Saved:
    """Take a backup with etcdctl."""
    run("etcdctl", f"--endpoints={url}", "--user=root:pw", "snapshot", "save", file)
    return Saved(file, facts(api))


def restore_in_etcd(file: Path, data_dir: Path, *flags: str) -> EtcdProcess:
    """Restore a backup into a real etcd and start it."""
    run("etcdutl", "snapshot", "restore", file, "--data-dir", data_dir, *flags)
    return start_etcd(data_dir, binary=tool("etcd"), name="default")


def restore(file: Path, data_dir: Path, backend: str, bump_revision: int = 0) -> None:
    """Restore a backup into a revstore data directory."""
    settings = make_settings(data_dir, backend=backend, consensus="raft")
    restore_snapshot(file, settings, PluginManager(), bump_revision=bump_revision)


@pytest.fixture(scope="module")
def from_etcd(tmp_path_factory: pytest.TempPathFactory) -> Saved:
    """A backup of a real etcd that holds every kind of data."""
    folder = tmp_path_factory.mktemp("etcd")
    with (
        start_etcd(folder / "data", binary=tool("etcd"), bcrypt_cost=4) as etcd,
        Api(etcd.address) as api,
    ):
        fill(api)
        return save(etcd.url, api, folder / "snapshot.db")


@pytest.mark.parametrize("backend", BACKENDS)
def test_from_etcd_and_back(tmp_path: Path, from_etcd: Saved, backend: str) -> None:
    """Revisions, hashes, leases and users survive etcd -> revstore -> etcd."""
    restore(from_etcd.file, tmp_path / "ours", backend)
    with start_server(backend, tmp_path / "ours") as server, Api(server.address) as api:
        api.log_in()
        assert facts(api) == from_etcd.facts
        api.put_after("the restore")
        saved = save(server.url, api, tmp_path / "snapshot.db")
    with (
        restore_in_etcd(saved.file, tmp_path / "theirs") as etcd,
        Api(etcd.address) as api,
    ):
        api.log_in()
        assert facts(api) == saved.facts
        api.put_after("both")


def test_bumped_revisions(tmp_path: Path, from_etcd: Saved) -> None:
    """Bumping and compacting the revision matches etcd, even when done twice."""
    flags = ("--bump-revision=1000", "--mark-compacted")
    with restore_in_etcd(from_etcd.file, tmp_path / "first", *flags) as etcd:
        bumped = tmp_path / "bumped.db"
        run(
            "etcdctl",
            f"--endpoints={etcd.url}",
            "--user=root:pw",
            "snapshot",
            "save",
            bumped,
        )
    restore(bumped, tmp_path / "ours", "lmdb", bump_revision=1000)
    with (
        restore_in_etcd(bumped, tmp_path / "theirs", *flags) as etcd,
        start_server("lmdb", tmp_path / "ours") as server,
        Api(server.address) as ours,
        Api(etcd.address) as theirs,
    ):
        for api in (ours, theirs):
            api.log_in()
            assert api.put_after("the restore") == 2041
        assert facts(ours) == facts(theirs)


def test_compaction_after_restore(tmp_path: Path, from_etcd: Saved) -> None:
    """The same compactions leave the same data as in etcd."""
    restore(from_etcd.file, tmp_path / "ours", "lmdb")
    with (
        restore_in_etcd(from_etcd.file, tmp_path / "theirs") as etcd,
        start_server("lmdb", tmp_path / "ours") as server,
        Api(server.address) as ours,
        Api(etcd.address) as theirs,
    ):
        for api in (ours, theirs):
            api.log_in()
            revision = from_etcd.facts["revision"]
            for compacted in (revision - 1, revision):
                request = r.CompactionRequest(revision=compacted, physical=True)
                api.do("KV/Compact", request)
            api.put_after("the restore")
        assert facts(ours) == facts(theirs)


def test_a_key_changed_twice_in_a_revision(tmp_path: Path) -> None:
    """Only etcd allows this, but a restore preserves all its events and hashes."""
    put = r.RequestOp(request_put=r.PutRequest(key=b"twice", value=b"1"))
    delete = r.RequestOp(
        request_delete_range=r.DeleteRangeRequest(key=b"twice", range_end=b"\0")
    )
    with (
        start_etcd(tmp_path / "etcd", binary=tool("etcd")) as etcd,
        Api(etcd.address) as theirs,
    ):
        for ops in ([put, delete], [put, delete], [delete, put], [delete, put]):
            theirs.do("KV/Txn", r.TxnRequest(success=ops))
        run("etcdctl", f"--endpoints={etcd.url}", "snapshot", "save", tmp_path / "db")
        restore(tmp_path / "db", tmp_path / "ours", "lmdb")
        with (
            start_server("lmdb", tmp_path / "ours") as server,
            Api(server.address) as ours,
        ):
            assert ours.put("other", "1") == theirs.put("other", "1") == 6
            assert ours.events(2, 6) == theirs.events(2, 6)
            assert facts(ours) == facts(theirs)
            for api in (ours, theirs):
                api.do("KV/Compact", r.CompactionRequest(revision=6, physical=True))
            assert facts(ours) == facts(theirs)
