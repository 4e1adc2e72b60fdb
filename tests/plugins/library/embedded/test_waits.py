"""The store's thread wakes up for its timers, however close they are."""

from queue import Empty, SimpleQueue

import pytest

import revstore
from revstore.common.native import get_within


@pytest.mark.slow
def test_timeout_that_has_already_passed():
    """A wait ends even if its timeout passes before the queue begins to wait."""
    queue = SimpleQueue()
    for item in range(10_000):
        queue.put(item)
        assert get_within(queue, 1e-9) == item
        with pytest.raises(Empty):
            get_within(queue, 1e-9)


def test_store_avoids_the_wait_that_can_hang(tmp_path, monkeypatch):
    """No timed ``get`` directly follows a successful one; see ``get_within``."""
    waits = []

    class RecordingQueue(SimpleQueue):
        succeeded = False

        def get(self, block=True, timeout=None):
            if timeout is not None:
                waits.append(self.succeeded)
            self.succeeded = False
            item = super().get(block, timeout)
            self.succeeded = True
            return item

    monkeypatch.setattr("revstore_library.embedded.inbox.SimpleQueue", RecordingQueue)
    with revstore.open(tmp_path, backend="memory") as store:
        for number in range(20):
            store.put(str(number), "")
    assert set(waits) == {False}
