"""Concurrent proposals share a batch, and a single proposal is not delayed."""

from __future__ import annotations

from typing import cast
from unittest import mock

import pytest

from revstore_member.replica.mode import Mode, server_mode
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.batching import (
    DELAY_MAX_S,
    FULL_BATCH_WITH_PEERS,
    QUIET_ITERATIONS,
    RETRY_BATCHES,
    SLEEP_PROPOSALS_MIN,
    SLEEP_S,
    SLEEP_TOTAL_MAX_S,
    SMALL_BATCHES_MAX,
    BatchDelay,
    Pump,
)
from revstore_member.replica.serving.busy_wait import (
    BACKOFF_FACTOR,
    BUSY_WAIT_S,
    GAP_MAX_S,
    BusyWait,
)
from revstore_member.replica.serving.proposals import FULL_BATCH
from tests.support.members.virtual_shell import VirtualShell


def test_proposals_during_a_sync_form_one_batch(shell: VirtualShell) -> None:
    """Proposals that arrive during a sync are queued without requesting a pump."""
    shell.serve(mode=Mode(wakes_shell=True))
    replica = shell.replica
    with mock.patch.object(shell.replica.shell, "request_pump") as request_pump:
        first = shell.put(b"a")
        assert request_pump.call_count == 1
        replica.pump()
        later = [shell.put(b"%d" % number) for number in range(5)]
        assert request_pump.call_count == 1
        assert replica.queued_proposals == 5
        replica.wal.sync()
        with mock.patch.object(replica.wal, "append", wraps=replica.wal.append) as log:
            replica.pump()
        assert [len(call.args[1]) for call in log.call_args_list] == [5]
        replica.wal.sync()
        replica.pump()
        assert [result[0].revision for result in [first, *later]] == [2, 3, 4, 5, 6, 7]
        shell.put(b"b")
        assert request_pump.call_count == 2


@pytest.mark.parametrize(("lone_puts", "queued"), [(0, 3), (1, 0), (5, 0)])
def test_proposals_go_to_the_log_at_once_under_a_light_load(shell, lone_puts, queued):
    """That lasts for one sync, after which the load no longer counts as light."""
    shell.serve(mode=Mode(wakes_shell=True))
    replica = shell.replica
    shell.put(b"a")
    shell.put(b"b")
    shell.settle()
    for _ in range(lone_puts):
        shell.put(b"c")
        shell.settle()
    results = []
    for number in range(4):
        results.append(shell.put(b"%d" % number))
        replica.pump()
    assert replica.queued_proposals == queued
    shell.settle()
    first = 4 + lone_puts
    assert [result[0].revision for result in results] == list(range(first, first + 4))
    for key in (b"d", b"e"):
        shell.put(key)
        replica.pump()
    assert replica.queued_proposals == 1
    shell.settle()


def test_every_batch_requests_a_pump_without_a_log_thread(shell: VirtualShell) -> None:
    """Nothing wakes the shell after a sync, so each batch has to request a pump."""
    shell.serve()
    with mock.patch.object(shell.replica.shell, "request_pump") as request_pump:
        shell.put(b"a")
        shell.replica.pump()
        shell.put(b"b")
        assert request_pump.call_count == 2
    shell.settle()


@pytest.fixture
def delay() -> BatchDelay:
    """Return a ``BatchDelay`` for a transport that delivers calls one at a time."""
    return BatchDelay(server_mode(groups_calls=False))


def run_delay(
    delay: BatchDelay, clients: int, iteration_s: float, is_only_member: bool = True
) -> tuple[int, float]:
    """Add one proposal per step; return the batch size and the total delay."""
    now, queued = 0.0, min(clients, 1)
    wait = delay.begin(now, queued, clients, is_only_member=is_only_member)
    while wait is not None:
        now += wait or iteration_s
        queued = min(clients, queued + 1)
        wait = delay.next(now, queued)
    return queued, now


@pytest.mark.parametrize("clients", [0, 1, 20])
def test_delay_ends_when_proposals_stop(clients: int) -> None:
    """The delay ends after a few iterations without new proposals."""
    iteration_s = DELAY_MAX_S / 100
    batch, duration_s = run_delay(
        BatchDelay(server_mode()), clients, iteration_s=iteration_s
    )
    assert batch == clients
    assert duration_s <= (clients + QUIET_ITERATIONS) * iteration_s


def test_delay_is_capped(delay: BatchDelay) -> None:
    """The delay ends even if proposals keep arriving."""
    assert (
        run_delay(BatchDelay(server_mode()), 10**6, iteration_s=0.001)[1]
        <= DELAY_MAX_S + 0.001
    )
    _, total_s = run_delay(delay, 10**6, 0.0, is_only_member=False)
    assert total_s <= SLEEP_TOTAL_MAX_S + 2 * SLEEP_S


@pytest.mark.parametrize("single_member", [True, False])
def test_full_batch_ends_delay(delay: BatchDelay, single_member: bool) -> None:
    """A full batch is proposed at once. The threshold is higher in a cluster."""
    full_batch = FULL_BATCH if single_member else FULL_BATCH_WITH_PEERS
    assert (
        delay.begin(0.0, full_batch - 1, 1000, is_only_member=single_member) == SLEEP_S
    )
    assert delay.next(0.0, full_batch) is None


def test_cluster_waits_for_half_the_clients(delay: BatchDelay) -> None:
    """In a cluster, the loop sleeps until half the clients have sent a request."""
    delay.begin(0.0, 49, 100, is_only_member=False)
    assert delay.next(0.0, 49) == SLEEP_S
    assert delay.next(0.0, 50) == SLEEP_S
    assert delay.next(0.0, 50) is None


def test_sleeping_is_disabled_after_small_batches(delay: BatchDelay) -> None:
    """With few clients, sleeping is disabled for a while and then tried again."""
    slept = 0
    for _ in range(3 * (SMALL_BATCHES_MAX + RETRY_BATCHES)):
        wait = delay.begin(0.0, 1, 1, is_only_member=True)
        slept += wait == SLEEP_S
        while wait is not None:
            wait = delay.next(0.0, 1)
    assert slept == 3 * SMALL_BATCHES_MAX
    assert delay.begin(0.0, 1, SLEEP_PROPOSALS_MIN, is_only_member=True) == SLEEP_S


class FakeReplica:
    """Records the ``propose`` argument of each ``pump`` call."""

    def __init__(self) -> None:
        self.queued_proposals = self.pending_proposals = 0
        self.is_only_member = True
        self.has_background_work = False
        self.member_summary = self.progress = self
        self.log_appender = mock.Mock(synced_on_loop=True)
        self.pumps: list[bool] = []

    def pump(self, *, background: bool, propose: bool) -> None:
        self.pumps.append(propose)

    def run_background_work(self) -> None:
        """Do nothing."""


def make_pump(**mode: bool) -> tuple[VirtualShell, FakeReplica, Pump]:
    shell, replica = VirtualShell(), FakeReplica()
    pump = Pump(shell, server_mode(**mode))
    pump.replica = cast(Replica, replica)
    return shell, replica, pump


def test_sleep_delays_only_proposals() -> None:
    """Other work, such as handling peer responses, continues during a sleep."""
    shell, replica, pump = make_pump(groups_calls=False)
    replica.queued_proposals, replica.pending_proposals = 1, SLEEP_PROPOSALS_MIN
    pump.on_log_synced()
    assert replica.pumps == []
    for number in range(1, 4):
        pump.request()
        shell.run_due()
        assert replica.pumps == [False] * number
        replica.queued_proposals += 1
        shell.clock.time += SLEEP_S
        shell.run_due()
    shell.clock.time += SLEEP_S
    shell.run_due()
    assert replica.pumps == [False] * 3 + [True]


@pytest.mark.parametrize(
    ("pause_s", "spins"), [(BUSY_WAIT_S / 2, True), (BUSY_WAIT_S, False)]
)
def test_busy_wait_for_fast_client(pause_s: float, spins: bool) -> None:
    """The loop spins briefly if a client sends its requests back to back."""
    shell, replica, pump = make_pump()
    replica.has_background_work = True
    for _ in range(3):
        pump.request()
        shell.run_next()
        shell.run_next()
        shell.clock.time += pause_s
    iterations = 0
    while shell.has_scheduled:
        iterations += 1
        shell.clock.time += BUSY_WAIT_S / 10
        shell.run_next()
    assert (iterations > 0) is spins
    assert iterations < 10


@pytest.mark.parametrize(("clients", "spins"), [("aaa", True), ("aba", False)])
def test_no_busy_wait_for_several_clients(clients: str, spins: bool) -> None:
    """Steady traffic from many clients must not keep a CPU spinning."""
    shell = VirtualShell()
    busy_wait = BusyWait(shell)
    for client in clients:
        busy_wait.on_request(client)
        busy_wait.on_response()
    assert shell.has_scheduled is spins


def test_busy_wait_backs_off_after_losing_the_cpu() -> None:
    """A gap between two polls stops the polling for a multiple of its duration."""
    shell, gap_s = VirtualShell(), 2 * GAP_MAX_S
    busy_wait = BusyWait(shell)

    def polls_after_calls() -> bool:
        for _ in range(3):
            busy_wait.on_request()
            busy_wait.on_response()
        return shell.has_scheduled

    assert polls_after_calls()
    shell.run_next()
    shell.clock.time += gap_s
    shell.run_next()
    assert not polls_after_calls()
    shell.clock.time += (BACKOFF_FACTOR + 1) * gap_s
    assert polls_after_calls()
