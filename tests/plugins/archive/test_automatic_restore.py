"""The revisions and the alarms of a restored store."""

import shutil
from contextlib import nullcontext

import pytest

import revstore
from revstore.errors import ApiError, ConfigError
from revstore.interfaces.listener import DEFAULT_PEER_URL
from revstore.proto import rpc_pb2
from revstore_commands.offline.commands.restore_url import restore_if_empty
from revstore_member.server.config.load import load_config
from revstore_member.server.config.parser import parse_flags
from revstore_member.server.initial_restore import Source
from revstore_member.server.member_settings import member_settings
from revstore_member.state.requests import Tag
from tests.plugins.archive.support import write
from tests.support.cluster import Cluster
from tests.support.process import run_command, wait_for
from tests.support.servers.postgres import PostgresCluster, running_server
from tests.support.stores.archives import (
    open_store,
    restored_state,
    run,
    spans,
    state_of,
    wait_archived,
)


def start(path, *flags):
    loaded = load_config(parse_flags([f"--data-dir={path}", *flags]), {})
    restore_if_empty(member_settings(loaded), source=Source.of(loaded.config.flags()))


def fill_up(store):
    """Raise a NOSPACE alarm through the log."""
    request = rpc_pb2.AlarmRequest(
        action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=1, alarm=rpc_pb2.NOSPACE
    )
    store.run(lambda r: r.proposer.propose_internal(Tag.ALARM, request, lambda _: None))
    wait_for(lambda: store.run(lambda r: r.alarms.any), "the alarm", poll_s=0.01)
    with pytest.raises(ApiError, match="space"):
        store.put("key", "rejected")


@pytest.mark.slow
@pytest.mark.parametrize("source", ["own archive", "other archive", "file"])
def test_no_revision_is_used_twice(source, tmp_path, url):
    """Each restored store loses its disk before it has archived anything."""
    with open_store(tmp_path / "a", url) as store:
        seen = store.put("key", "archived").revision + 100
        store.backup(tmp_path / "backup.db")
    flags = {
        "own archive": [f"--archive={url}", "--restore-if-empty"],
        "other archive": [f"--restore-from={url}"],
        "file": [f"--restore-from={tmp_path}/backup.db"],
    }[source]
    for _ in range(3):
        start(tmp_path / "new", *flags)
        with revstore.open(tmp_path / "new") as store:
            assert store.get("key").value == b"archived"
            assert store.at(2).get("key").value == b"archived"
            assert store.revision > seen
            seen = [store.put("key", "lost") for _ in range(20)][-1].revision
        shutil.rmtree(tmp_path / "new")


@pytest.mark.slow
@pytest.mark.long
def test_members_agree_on_the_new_revision(tmp_path, url):
    """Every backend takes the large number, and ends a watch from before the restore."""
    (tmp_path / "archive").mkdir(exist_ok=True)
    flags = ["--auto-membership", f"--archive={url}", "--restore-if-empty"]
    with Cluster(tmp_path, flags=flags) as cluster:
        cluster.start()
        cluster.ctl("put", "key", "archived")
        wait_archived(url, 2)
        cluster.kill()
        for member in cluster.members.values():
            shutil.rmtree(member.data_dir)
        cluster.start()
        cluster.ctl("put", "other", "new")
        states = []
        for member in cluster.members.values():
            with revstore.connect(member.tcp_url) as client:
                assert client.get("other").mod_revision > 10**6
                assert client.get("key").mod_revision == 2
                states.append((client.revision, client.hash_kv().hash))
                with (
                    pytest.raises(revstore.WatchCanceled, match="compacted"),
                    client.watch("key", start_revision=3) as watcher,
                ):
                    watcher.next_event(timeout_s=60)
        assert states == states[:1] * 3


@pytest.mark.slow
@pytest.mark.parametrize("is_automatic", [False, True])
def test_restored_store_needs_no_base(is_automatic, tmp_path, url):
    """Its parents stand in for it, although each restore drops an alarm, and jumps."""
    write(tmp_path / "0", url, "first")
    for number in range(1, 3):
        with open_store(tmp_path / f"{number - 1}", url) as store:
            fill_up(store)
        if number > 1:
            shutil.rmtree(tmp_path / "archive" / spans(url)[-1].name / "bases")
        path = tmp_path / f"{number}"
        if is_automatic:
            start(path, f"--archive={url}", "--restore-if-empty")
        else:
            revstore.restore(url, path)
        state = write(path, url, f"{number}")
    shutil.rmtree(tmp_path / "archive" / spans(url)[-1].name / "bases")
    assert restored_state(url, tmp_path) == state


@pytest.mark.slow
def test_disk_that_comes_back_after_a_restore(tmp_path, url):
    """It is refused once its replacement has taken writes, until it is forced."""
    write(tmp_path / "old", url, "old")
    start(tmp_path / "new", f"--archive={url}", "--restore-if-empty")
    open_store(tmp_path / "new", url).close()
    open_store(tmp_path / "old", url).close()
    write(tmp_path / "new", url, "new")
    with pytest.raises(ConfigError, match="behind its archive"):
        open_store(tmp_path / "old", url)
    start(tmp_path / "idle", f"--archive={url}", "--restore-if-empty")
    open_store(tmp_path / "idle", url).close()
    with pytest.raises(ConfigError, match=f"--timeline {spans(url)[-1].timeline}"):
        open_store(tmp_path / "old", url)
    open_store(tmp_path / "old", url, force_new_cluster=True).close()
    for value in "ab":
        write(tmp_path / "old", url, value)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("place", "moment", "is_replaced"),
    [
        ("http://production.invalid:2380", {}, True),
        ("http://production.invalid:2380", {"to_revision": 2}, False),
        (DEFAULT_PEER_URL, {}, False),
    ],
)
def test_disk_that_comes_back_after_a_restore_by_hand(
    place, moment, is_replaced, tmp_path, url
):
    """A look at the past, or a store at the URL that every machine has, may be a drill."""
    with open_store(tmp_path / "old", url, peer_urls=[place]) as store:
        store.put("key", "old")
    revstore.restore(url, tmp_path / "new", **moment)
    with open_store(tmp_path / "new", url, peer_urls=[place]) as store:
        store.put("key", "new")
    refused = pytest.raises(ConfigError, match="behind its archive")
    with refused if is_replaced else nullcontext():
        open_store(tmp_path / "old", url, peer_urls=[place]).close()


@pytest.mark.slow
def test_exact_restore_is_exact_but_for_nospace(tmp_path, url, capsys):
    """The restored store has the same revisions, and takes writes."""
    with open_store(tmp_path / "a", url) as store:
        store.put("key", "value")
        fill_up(store)
        store.backup(tmp_path / "backup.db")
        state = state_of(store)
    for source in (url, tmp_path / "backup.db"):
        run(
            capsys,
            "restore",
            source,
            f"--data-dir={tmp_path}/command",
            "--exact-revisions",
        )
        revstore.restore(source, tmp_path / "library", exact_revisions=True)
        for path in (tmp_path / "command", tmp_path / "library"):
            with revstore.open(path) as store:
                assert state_of(store) == state
                assert not store.run(lambda replica: replica.alarms.any)
            shutil.rmtree(path)


@pytest.mark.slow
def test_external_log_gets_no_nospace(tmp_path, url):
    """The restored store takes writes, after its jump."""
    with open_store(tmp_path / "full", url) as store:
        fill_up(store)
    with (
        running_server(fsync="off") as database,
        PostgresCluster(tmp_path, database.url, backends=["lmdb"]) as cluster,
    ):
        member = cluster.members["a"]
        program, _, *flags = cluster.command(member)
        run_command(program, "restore", url, *flags)
        cluster.run(member)
        with revstore.connect(member.tcp_url) as client:
            assert client.put("key", "value").revision > 10**6
