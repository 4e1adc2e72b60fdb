"""The SQLite feed in servers, clusters and shared stores, which get killed."""

import subprocess
import sys
from urllib.request import urlopen

import pytest

import revstore
from tests.plugins.member.changes.probe import (
    fed_changes,
    fed_reasons,
    query,
    wait_for_feed,
)
from tests.support.cluster import Cluster
from tests.support.server import SEGMENT_BYTES, start_server

pytestmark = pytest.mark.slow


def history(store):
    """Return all changes of a store that was never compacted."""
    last, changes = store.put("end", "").revision, []
    with store.watch(prefix="", start_revision=2) as watcher:
        for event in watcher:
            changes.append((event.revision, event.key, event.value))
            if event.revision == last:
                return changes


def test_server_resumes_exactly_after_kills(tmp_path):
    """The feed is ahead of the backend at one start, and behind it at another."""
    feed = tmp_path / "feed.db"
    with start_server(
        "lmdb", tmp_path / "data", sqlitefeed=feed, max_txn_ops=3000
    ) as server:
        for is_ahead in (True, False):
            with revstore.connect(server.url, timeout_s=60) as client:
                for number in range(60):
                    client.put(f"k{number}", f"{is_ahead}")
                client.put_many({f"many/{number}": "" for number in range(3000)})
                client.delete(prefix="many/")
                if is_ahead:
                    wait_for_feed(feed, client.revision)
            server.restart(kill=True)
        with revstore.connect(server.url, timeout_s=60) as client:
            expected = history(client)
        wait_for_feed(feed, expected[-1][0])
        with urlopen(f"{server.url}/metrics") as page:
            assert b"\nrevstore_listener_sqlitefeed_gaps_total 0" in page.read()
        assert server.stop() == 0
    assert (fed_changes(feed), fed_reasons(feed)) == (expected, ["new"])


def test_cluster(tmp_path):
    """Each member has its feed, and the leaders fill a shared one between them.

    The first leader is killed, and returns after a compaction, with a snapshot.
    """
    shared = tmp_path / "shared.db"
    flags = [f"--probe={shared}", "--snapshot-count=10", "--snapshot-catchup-entries=1"]
    with Cluster(tmp_path, ["lmdb"] * 3, flags) as cluster:
        for name, member in cluster.members.items():
            member.command = [*member.command, f"--sqlitefeed={tmp_path / name}.db"]
        cluster.start()
        leader, others = cluster.leader(), cluster.followers()
        with revstore.connect(others[0].client_url, timeout_s=60) as client:
            client.put("gone", "1")
            wait_for_feed(tmp_path / f"{leader.name}.db", client.revision)
            leader.kill()
            cluster.leader()
            client.delete("gone")
            # A log is purged in whole segments, so the first writes fill two.
            for number in range(60):
                size = SEGMENT_BYTES // 4 if number < 9 else 1
                client.put(f"k{number}", bytes(size))
            expected = history(client)
            last = expected[-1][0]
            for feed in (shared, *(tmp_path / f"{each.name}.db" for each in others)):
                wait_for_feed(feed, last)
                assert (fed_changes(feed), fed_reasons(feed)) == (expected, ["new"])
            client.compact(last)
        leader.start()
        returned = tmp_path / f"{leader.name}.db"
        wait_for_feed(returned, last)
        pairs = "SELECT * FROM pairs ORDER BY key"
        assert query(returned, pairs) == query(shared, pairs)
        assert fed_reasons(returned) == ["new", "compacted"]
        assert "applied snapshot" in leader.run_log_text


def test_shared_store_changes_owner(tmp_path):
    """The next owner's listener goes on where the killed one's has stopped."""
    path, feed = tmp_path / "store", tmp_path / "feed.db"
    program = f"""
import revstore
store = revstore.open({str(path)!r}, shared=True, sqlitefeed={str(feed)!r})
print(flush=True)
input()
"""
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, stdin=-1, stdout=subprocess.PIPE) as owner:
        try:
            assert owner.stdout.readline() == b"\n"
            with revstore.open(path, shared=True, sqlitefeed=str(feed)) as store:
                for number in range(20):
                    store.put(f"k{number}", "v")
                owner.kill()
                owner.wait()
                store.get("k0")
                store.delete(prefix="k1")
                expected = history(store)
                wait_for_feed(feed, expected[-1][0])
        finally:
            owner.kill()
    assert (fed_changes(feed), fed_reasons(feed)) == (expected, ["new"])
