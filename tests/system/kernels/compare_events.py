"""The kernel encodes watch events as Python does, whatever bytes their rows hold."""

import random

from revstore.common.kernels import suspended
from revstore.types import Event
from revstore_member.state.watch.encode import event_fields

LONG_CASES = 200_000
EVENTS = 300


def make_row(rng):
    """Return bytes of about a size at which a length needs another byte."""
    return rng.randbytes(max(0, rng.choice((8, 64, 128, 16384)) + rng.randint(-16, 2)))


def compare(seed):
    rng = random.Random(seed)
    events = [
        Event(
            rng.getrandbits(rng.randint(1, 63)),
            0,
            b"",
            make_row(rng),
            rng.random() < 0.5,
        )
        for _ in range(EVENTS)
    ]
    previous = [rng.choice((None, make_row(rng))) for _ in events]
    with suspended():
        expected = event_fields(events, previous)
    assert event_fields(events, previous) == expected
    return EVENTS
