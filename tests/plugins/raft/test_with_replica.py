"""A single Raft member with a real log and store."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from revstore.types import ApplyResult
from revstore_member.replica.settings import PluginChoice
from tests.support.members.virtual_shell import VirtualShell


@pytest.fixture
def shell() -> Iterator[VirtualShell]:
    with closing(VirtualShell()) as shell:
        yield shell


def open_leader(shell: VirtualShell, path: Path) -> None:
    """Open a member, and wait until it is the leader."""
    replica = shell.open(path, consensus=PluginChoice("raft"))
    shell.settle()
    for _ in range(10):
        if replica.is_leader:
            break
        shell.advance(1.0)
    assert replica.is_leader


@pytest.mark.slow
def test_single_member_serves_requests(shell: VirtualShell, tmp_path: Path) -> None:
    """A single member elects itself and acknowledges writes once they are durable."""
    open_leader(shell, tmp_path)
    results = shell.put(b"k", b"v")
    shell.replica.pump()
    assert results == []
    shell.settle()
    assert results == [ApplyResult(2)]
    reads: list[object] = []
    shell.replica.read(reads.append)
    shell.settle()
    assert reads == [None]


@pytest.mark.slow
def test_switching_between_solo_and_raft(shell: VirtualShell, tmp_path: Path) -> None:
    """A data directory can be opened with either consensus plugin."""
    shell.open(tmp_path)
    shell.settle()
    shell.put(b"a", b"1")
    shell.settle()
    shell.close()
    open_leader(shell, tmp_path)
    assert shell.replica.store.get(b"a") is not None
    shell.put(b"b", b"2")
    shell.settle()
    shell.close()
    shell.open(tmp_path)
    shell.settle()
    assert shell.replica.store.get(b"b") is not None
