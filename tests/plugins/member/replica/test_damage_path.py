"""Damage stops the member as damaged, whichever call of the engine finds it."""

from __future__ import annotations

from contextlib import suppress
from itertools import count
from unittest.mock import Mock

import pytest

from revstore.errors import ApiError, CorruptionError
from revstore.interfaces.transport import Traffic
from revstore.proto import rpc_pb2
from revstore_features.activity.monitor import Activity
from revstore_features.clients.limiter import Limiter
from revstore_features.clients.registry import ClientRegistry
from revstore_features.integrity.agreement.check import DigestCheck
from revstore_features.metrics.page import MetricsPage
from revstore_member.api.service import build_table
from revstore_member.replica.peers.calls import PeerCalls
from revstore_member.replica.settings import PluginChoice
from revstore_member.server.hookspecs import Serving
from revstore_member.state.requests import Tag
from tests.support.members.virtual_cluster import UNSYNCED_LOG
from tests.support.members.virtual_shell import VirtualShell

METHODS = ("snapshot", "write", "sync", "stats", "batch_rows", "compact")


def exercise(shell: VirtualShell) -> None:
    """Flush, compact, defragment, take a snapshot, scrape, scrub and serve a peer."""
    replica = shell.replica

    def release(view):
        if not isinstance(view, ApiError):
            view.close()

    replica.attach(DigestCheck(replica, Mock(read_note=lambda name: None)))
    replica.attach(Activity(replica))
    replica.attach(Limiter(replica, ClientRegistry(replica)))
    node = Mock(replica=replica, peering=None)
    node.loop_delays = replica.flusher.commits
    metrics = MetricsPage(Serving(node, build_table(replica)), Traffic())
    replica.calls.serve("Size", lambda *call: replica.backend.stats())
    peer = PeerCalls(shell.clock, replica.receive_call, 0)
    for step in (
        lambda: [shell.put(b"k", value) for value in (b"1", b"2")],
        lambda: replica.flusher.when_flushed(lambda error: None),
        lambda: shell.propose(Tag.COMPACTION, rpc_pb2.CompactionRequest(revision=3)),
        lambda: replica.defragment(lambda error: None),
        lambda: replica.open_snapshot(release),
        lambda: metrics(Mock()),
        lambda: peer.call(1, "Size", b"", 1, lambda response: None),
        lambda: shell.advance(0.2),
    ):
        if not replica.stopped:
            step()
            shell.settle()


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS)
def test_every_call(tmp_path, caplog, method):
    """Fail each call in turn. Nothing escapes, and no traceback is logged."""
    for failing in count():
        shell, calls = VirtualShell(tmp_path / f"{failing}"), count()
        log = PluginChoice("segment", {**UNSYNCED_LOG, "segment_bytes": 4096})
        replica = shell.serve(backend="lmdb", wal=log)
        damage = CorruptionError(f"call {failing} of {method}")
        original = getattr(replica.backend.engine, method)

        def call(*args, run=original, calls=calls, failing=failing, damage=damage):
            if next(calls) == failing:
                raise damage
            return run(*args)

        setattr(replica.backend.engine, method, call)
        exercise(shell)
        was_reached = next(calls) > failing
        assert (str(damage) in str(replica.damage)) == was_reached == replica.stopped
        assert not [record for record in caplog.records if record.exc_info]
        with suppress(CorruptionError):
            shell.crash()
        if not was_reached:
            break
    assert failing or method == "sync"
