"""The store's thread polls only for a fast caller, and only while the CPU is free."""

from queue import Empty
from threading import Thread
from types import SimpleNamespace

import pytest

from revstore_library.embedded import polling
from revstore_library.embedded.polling import PAUSE_S, POLL_S, JobPoller
from tests.support.kernels import needs_kernels


class World:
    """A clock, a bell and a queue, in which each wait takes a chosen time."""

    def __init__(self, monkeypatch):
        self.time = 0.0
        monkeypatch.setattr(polling.BELL, "code", SimpleNamespace(Bell=lambda: self))
        monkeypatch.setattr(polling, "get_within", self._get)
        self._poller = JobPoller(self)

    def now(self):
        return self.time

    def empty(self):
        return True

    def poll(self, timeout_s):
        self._has_polled = True
        self.time += self._poll_s

    def _get(self, jobs, timeout_s):
        self.time += self._wait_s
        if self._wait_s >= timeout_s:
            raise Empty
        return None, SimpleNamespace(blocks_thread=self._blocks)

    def polls(self, wait_s=0.0, poll_s=0.0, blocks=True):
        """Get a job; return whether the thread has polled for it."""
        self._wait_s, self._poll_s, self._blocks = wait_s, poll_s, blocks
        self._has_polled = False
        self._poller.get(self, 1.0)
        return self._has_polled


@pytest.fixture
def world(monkeypatch):
    return World(monkeypatch)


def test_polls_while_calls_follow_at_once(world):
    """A pause, a timeout or an asyncio call ends it."""
    assert not world.polls()
    assert world.polls(wait_s=2 * POLL_S)
    assert not world.polls()
    assert world.polls(blocks=False)
    assert not world.polls()
    with pytest.raises(Empty):
        world.polls(wait_s=1.0)
    assert not world.polls()


def test_backs_off_after_a_poll_in_vain(world):
    """Calls that follow at once do not end the pause."""
    world.polls()
    assert world.polls(poll_s=0.01)
    assert not any([world.polls(), world.polls()])
    world.time += PAUSE_S
    assert world.polls()


@needs_kernels
def test_poll_ends_at_a_ring_or_at_its_timeout():
    """It releases the GIL, or this thread could not ring."""
    bell = polling.BELL.code.Bell()
    bell.poll(0.0)
    thread = Thread(target=bell.poll, args=[3600.0], daemon=True)
    thread.start()
    while thread.is_alive():
        bell.ring()
        thread.join(0.001)
