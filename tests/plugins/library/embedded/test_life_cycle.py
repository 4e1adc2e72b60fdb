"""The table of an embedded store's phases."""

from functools import reduce
from itertools import product

from revstore_library.embedded.life_cycle import (
    TRANSITIONS,
    WITHOUT_THREAD,
    Phase,
    Trigger,
)


def after(phase, *triggers):
    return reduce(lambda now, each: TRANSITIONS[now].get(each, now), triggers, phase)


def test_store_never_accepts_jobs_again():
    """No trigger leads back to RUNNING, or gives a store its thread back."""
    for phase, trigger in product(Phase, Trigger):
        following = after(phase, trigger)
        assert following is not Phase.RUNNING or phase is Phase.RUNNING
        assert following in WITHOUT_THREAD or phase not in WITHOUT_THREAD


def test_every_phase_can_end():
    """After the thread's last two triggers or a fork, callers reject their own jobs."""
    for phase in Phase:
        assert after(phase, Trigger.CLOSE, Trigger.EXIT) in WITHOUT_THREAD
        assert after(phase, Trigger.FORK) is Phase.FORKED


def test_closing_does_not_hide_a_failure():
    """That holds whichever comes first."""
    for order in [(Trigger.FAIL, Trigger.CLOSE), (Trigger.CLOSE, Trigger.FAIL)]:
        assert after(Phase.RUNNING, *order, Trigger.EXIT) is Phase.FAILED
