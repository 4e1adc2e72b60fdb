"""When the owner waits for more writers."""

from types import SimpleNamespace

from revstore_library.embedded.sharing.gathering import (
    PROBE_BATCHES,
    WAIT_MAX_S,
    Gathering,
)


def test_waits_only_for_writers_that_it_has_seen():
    """A lone writer never waits, and one that has left costs a single wait."""
    clock = SimpleNamespace(now=lambda: 0.0)
    gathering = Gathering(clock)
    for lone in [(1, 0), (0, 1)] * 2 * PROBE_BATCHES:
        assert not gathering.should_wait(*lone)
    assert not gathering.should_wait(2, 1)
    assert gathering.should_wait(1, 0)
    clock.now = lambda: WAIT_MAX_S
    assert not gathering.should_wait(1, 0)
    assert not gathering.should_wait(1, 0)
