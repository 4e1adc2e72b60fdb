"""Migrating a data directory from etcd or between backends."""

from __future__ import annotations

from pathlib import Path

import httpx
import pytest

from revstore.errors import ConfigError, LockedError
from revstore.plugin.manager import PluginManager
from revstore_commands.offline.datadir import BuildResult
from revstore_commands.offline.migrate import migrate
from revstore_library.embedded.settings import make_settings
from tests.support.etcd import (
    ETCD,
    free_ports,
    needs_etcd,
    needs_tools,
    start_etcd,
    tool,
)
from tests.support.process import run_command, system_tool
from tests.support.server import start_server
from tests.support.servers.content import Api, dump_state, fill

pytestmark = pytest.mark.slow

ETCD_BINARIES = [
    pytest.param(ETCD, id="3.4", marks=needs_etcd),
    pytest.param(tool("etcd"), id="3.7", marks=needs_tools),
]


def migrate_to(source: Path, target: Path, backend: str) -> BuildResult:
    """Migrate to a directory that uses the given backend."""
    settings = make_settings(target, backend=backend, consensus="raft")
    return migrate(source, settings, PluginManager())


@pytest.mark.parametrize("binary", ETCD_BINARIES)
def test_from_etcd(tmp_path: Path, binary: str) -> None:
    """Migrating after etcd is killed keeps its IDs and data, even WAL-only entries."""
    source = tmp_path / "etcd"
    etcd = start_etcd(source, binary=binary, bcrypt_cost=4)
    with etcd, Api(etcd.address) as api:
        fill(api)
        before = dump_state(api)
        with pytest.raises(LockedError, match="running etcd"):
            migrate_to(source, tmp_path / "TEMP", "lmdb")
        etcd.kill()
    result = migrate_to(source, tmp_path / "ours", "lmdb")
    assert result.entries > 0
    assert result.warnings == ()
    server = start_server("lmdb", tmp_path / "ours", name="m")
    with server, Api(server.address) as api:
        after = dump_state(api.log_in())
        assert after | {"auth": before["auth"] and after["auth"]} == before
        api.put_bypassing_alarm("the migration")
    with start_etcd(source, binary=binary) as etcd, Api(etcd.address) as api:
        assert dump_state(api.log_in()) == before


@pytest.mark.parametrize("binary", ETCD_BINARIES)
def test_from_etcd_killed_right_after_startup(tmp_path: Path, binary: str) -> None:
    """If the database is still almost empty, everything is replayed from the WAL."""
    # By default, etcd commits to its database every 100 ms.
    with start_etcd(
        tmp_path / "etcd",
        binary=binary,
        backend_batch_interval="1h",
        # revstore's default: the migrated member must keep its peer URL.
        initial_advertise_peer_urls="http://localhost:2380",
        initial_cluster="m=http://localhost:2380",
    ) as etcd:
        etcd.kill()
    assert migrate_to(tmp_path / "etcd", tmp_path / "ours", "lmdb").entries > 0
    server = start_server("lmdb", tmp_path / "ours", name="m")
    with server, Api(server.address) as api:
        assert api.put("a", "1") == 2


@needs_etcd
def test_from_etcd_3_4_that_was_restored(tmp_path: Path) -> None:
    """The old cluster's member is still in the database, but is not a member."""
    etcdctl, backup = system_tool("etcdctl"), tmp_path / "backup"
    with start_etcd(tmp_path / "old") as etcd, Api(etcd.address) as api:
        api.put("a", "1")
        run_command(etcdctl, f"--endpoints={etcd.url}", "snapshot", "save", backup)
    source = tmp_path / "etcd"
    run_command(etcdctl, "snapshot", "restore", backup, f"--data-dir={source}")
    with start_etcd(source) as etcd, Api(etcd.address) as api:
        peer = f"http://127.0.0.1:{free_ports(1)[0]}"
        api("Cluster/MemberAdd", peerURLs=[peer], isLearner=True)
        api.put("a", "2")
        members = {m.ID for m in api("Cluster/MemberList").members}
        etcd.stop()
    migrate_to(source, tmp_path / "ours", "lmdb")
    server = start_server("lmdb", tmp_path / "ours")
    with server, Api(server.address) as api:
        assert api.put("a", "3") == 4
        assert {m.ID for m in api("Cluster/MemberList").members} == members


def test_migrate_between_backends(tmp_path: Path) -> None:
    """Data survives migration through every backend, with writes in between."""
    backends = ("lmdb", "rocksdb", "memory", "lmdb", "memory")
    before = None
    for number, backend in enumerate(backends):
        path = tmp_path / f"{number}"
        if number:
            migrate_to(tmp_path / f"{number - 1}", path, backend)
        with start_server(backend, path) as server, Api(server.address) as api:
            if before is None:
                fill(api)
            assert before in (None, dump_state(api.log_in()))
            api.put_bypassing_alarm(backend)
            before = dump_state(api)
            if number % 2:
                server.kill()
            else:
                server.stop()


def test_invalid_source_is_rejected(tmp_path: Path) -> None:
    """A source that is not a data directory raises ConfigError."""
    with pytest.raises(ConfigError, match="is not a data directory"):
        migrate_to(tmp_path, tmp_path / "ours", "lmdb")


@needs_etcd
@pytest.mark.parametrize("snapshot_count", [2, 1000])
def test_v2_keys_are_named(tmp_path, snapshot_count):
    """The keys come from the snapshot file or the log, without the deleted ones."""
    flags = {"enable_v2": True, "snapshot_count": snapshot_count}
    with (
        start_etcd(tmp_path / "etcd", **flags) as etcd,
        httpx.Client(base_url=f"{etcd.url}/v2/keys", trust_env=False) as v2,
    ):
        for key in (
            "net/config",
            "gone",
            "tree/a",
            "tree/b",
            "trees",
            "empty?dir=true",
        ):
            v2.put(key).raise_for_status()
        v2.delete("gone").raise_for_status()
        v2.delete("tree?recursive=true").raise_for_status()
        assert v2.delete("trees?prevValue=other").is_error
    (warning,) = migrate_to(tmp_path / "etcd", tmp_path / "ours", "lmdb").warnings
    assert ": '/net/config', '/trees'. " in warning
