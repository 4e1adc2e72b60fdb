"""The log stays bounded, however the earlier runs have ended."""

import os
from contextlib import closing

import pytest

from revstore_member.replica.settings import PluginChoice
from tests.support.members.virtual_cluster import VirtualCluster
from tests.support.members.virtual_shell import VirtualShell

SEGMENT_BYTES = 1 << 16
LOG = PluginChoice("segment", {"segment_bytes": SEGMENT_BYTES, "unsafe_no_fsync": True})
RUN_PUTS = 10
VALUE = os.urandom(SEGMENT_BYTES // RUN_PUTS)


def kill(shell):
    """A member that has failed writes nothing when it closes."""
    shell.replica.fail(OSError("killed"))
    shell.close()


def run_and_die(path, backend, *, flushes=True, **settings):
    """Log about a segment; return how many entries the log then holds."""
    shell = VirtualShell(path)
    replica = shell.serve(backend=backend, wal=LOG, **settings)
    for _ in range(RUN_PUTS):
        shell.put(b"key", VALUE)
        shell.settle()
    if flushes:
        replica.flusher.flush_soon()
        shell.settle()
    held = replica.wal.last_index() - replica.wal.first_index()
    kill(shell)
    return held


@pytest.mark.slow
@pytest.mark.parametrize("flushes", [True, False])
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_short_runs_do_not_add_up(backend, flushes, tmp_path):
    """No run logs enough for a snapshot marker by itself."""
    held = [run_and_die(tmp_path, backend, flushes=flushes) for _ in range(10)]
    assert max(held) < 5 * RUN_PUTS
    with closing(VirtualShell(tmp_path)) as shell:
        assert shell.serve(backend=backend, wal=LOG).store.revision == 10 * RUN_PUTS + 1


def grow(path):
    """Leave a long log whose entries are all in the backend."""
    shell = VirtualShell(path)
    replica = shell.serve(backend="lmdb", wal=LOG)
    for _ in range(5 * RUN_PUTS):
        shell.put(b"key", VALUE)
        shell.settle()
    replica.flusher.flush_soon()
    shell.settle()
    kill(shell)


class Reader:
    """A listener that still needs the entries from an index on."""

    drain_timeout_s = 0

    def __init__(self, index):
        self.needed_index = lambda: index
        self.on_committed = self.close = lambda *batch: None
        self.drain = lambda: True


@pytest.mark.parametrize("needed", [None, 2 * RUN_PUTS])
def test_a_grown_log_shrinks_at_startup(needed, tmp_path):
    """That takes no flush, and leaves what a listener needs."""
    grow(tmp_path)
    with closing(VirtualShell(tmp_path)) as shell:
        replica = shell.open(tmp_path, backend="lmdb", wal=LOG)
        assert replica.wal.first_index() == 1
        replica.listeners.attached.append(Reader(needed))
        replica.flusher.start_if_due()
        assert not replica.flusher.started
        first_kept = needed or replica.wal.last_index()
        assert first_kept - RUN_PUTS <= replica.wal.first_index() <= first_kept


def test_entries_for_slow_followers_stay(tmp_path):
    """A member of a cluster keeps its catch-up entries when it purges at startup."""
    kept = 2 * RUN_PUTS
    settings = {"wal": LOG, "backend": "lmdb", "catchup_entries": kept}
    with VirtualCluster(tmp_path, **settings) as cluster:
        leader = cluster.elect("a")
        for _ in range(5 * RUN_PUTS):
            leader.write(b"key", VALUE)
        follower = cluster["b"]
        follower.replica.flusher.flush_soon()
        cluster.settle()
        kill(follower)
        follower.start()
        follower.replica.flusher.start_if_due()
        wal = follower.replica.wal
        assert 1 < wal.first_index() <= follower.replica.applied - kept + 1
