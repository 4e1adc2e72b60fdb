"""Proposals that consensus drops are kept and retried."""

from __future__ import annotations

from typing import Any

import pytest

from revstore import errors
from revstore.interfaces.consensus import Message, MessageType, ProposalDropped
from revstore.types import Entry
from revstore_member.replica.serving import proposals
from revstore_member.replica.serving.proposals import Backlog
from revstore_member.replica.settings import PluginChoice
from tests.support.members.virtual_shell import VirtualShell

UNCOMMITTED_BYTES_MAX = 50_000


@pytest.fixture
def shell(shell: VirtualShell) -> VirtualShell:
    options = {"uncommitted_bytes_max": UNCOMMITTED_BYTES_MAX}
    shell.serve(consensus=PluginChoice("raft", options))
    shell.advance(3.0)
    assert shell.replica.is_leader
    return shell


def put(shell: VirtualShell, size: int) -> list[Any]:
    results = shell.put(b"k", bytes(size))
    shell.replica.pump()
    return results


def test_large_requests_are_retried(shell: VirtualShell) -> None:
    """Ten requests are applied in order even though only two fit at a time."""
    results = [put(shell, 20_000) for _ in range(10)]
    assert shell.replica.queued_proposals > 5
    shell.advance(1.0)
    assert [result.revision for (result,) in results] == list(range(2, 12))


def test_backlog_times_out(shell: VirtualShell) -> None:
    """A request that consensus never accepts fails with a retryable error."""
    first, second = put(shell, UNCOMMITTED_BYTES_MAX), put(shell, 10)
    shell.clock.time += shell.replica.settings.request_timeout_s + 1
    shell.replica.pump()
    assert second == [errors.TOO_MANY_REQUESTS]
    shell.advance(1.0)
    assert len(first) == 1
    assert shell.replica.store.revision == 2


def test_backlog_limit(shell: VirtualShell, monkeypatch: pytest.MonkeyPatch) -> None:
    """Requests that exceed the limit are rejected immediately."""
    monkeypatch.setattr(proposals, "BACKLOG_BYTES_MAX", 100_000)
    put(shell, UNCOMMITTED_BYTES_MAX)
    waiting = [put(shell, 40_000) for _ in range(3)]
    assert waiting == [[], [], [errors.TOO_MANY_REQUESTS]]
    shell.advance(1.0)
    assert [len(results) for results in waiting] == [1, 1, 1]


def test_forwarded_proposals_are_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    """Forwarded proposals are retried in order until consensus accepts them."""
    monkeypatch.setattr(proposals, "BACKLOG_BYTES_MAX", 10)
    messages = [
        Message(MessageType.PROP, sender=n, entries=(Entry(0, 0, b"12345"),))
        for n in (1, 2, 3)
    ]
    backlog = Backlog()
    accepted: list[int] = []

    def step(message: Message) -> None:
        if len(accepted) == limit:
            raise ProposalDropped("no room")
        accepted.append(message.sender)

    assert list(map(backlog.maybe_postpone, messages)) == [True, True, False]
    for limit in (0, 1, 5):
        backlog.retry(step)
        assert accepted == [1, 2][:limit]
    assert backlog.maybe_postpone(messages[2])
