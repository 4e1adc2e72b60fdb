"""The phases of an embedded store, and the errors with which they reject a job.

Only the store's thread changes the phase, for as long as it exists. A change reads and
then writes, so a second writer would need a lock, which an interrupted caller could
leave held. A caller that wants to close the store therefore queues a job.
"""

from __future__ import annotations

from enum import Enum, auto

from revstore.errors import (
    ClosedError,
    ConfigError,
    PluginError,
    PoisonedError,
    RevstoreError,
    Unavailable,
)


class Phase(Enum):
    RUNNING = auto()
    """The store is opening or open. No other phase accepts jobs."""
    CLOSING = auto()
    """The thread finishes the jobs that it has begun, and closes the member."""
    CLOSED = auto()
    """The thread has exited."""
    FAILING = auto()
    """The store could not be opened, or has failed. The thread releases what it holds."""
    FAILED = auto()
    """The thread has exited after a failure."""
    FORKED = auto()
    """This process has inherited the store, without its thread."""

    @property
    def needs_close(self) -> bool:
        """True if dropping the store without a call of ``close`` gives a warning."""
        # A destructor calls this, perhaps after the exit has set all globals to None.
        phases = type(self)
        return self in (phases.RUNNING, phases.CLOSING, phases.CLOSED)


class Trigger(Enum):
    CLOSE = auto()
    FAIL = auto()
    EXIT = auto()
    FORK = auto()


TRANSITIONS: dict[Phase, dict[Trigger, Phase]] = {
    Phase.RUNNING: {
        Trigger.CLOSE: Phase.CLOSING,
        Trigger.FAIL: Phase.FAILING,
        Trigger.FORK: Phase.FORKED,
    },
    Phase.CLOSING: {
        Trigger.FAIL: Phase.FAILING,
        Trigger.EXIT: Phase.CLOSED,
        Trigger.FORK: Phase.FORKED,
    },
    # CLOSE changes nothing here, so that callers still learn of the failure.
    Phase.FAILING: {Trigger.EXIT: Phase.FAILED, Trigger.FORK: Phase.FORKED},
    Phase.CLOSED: {Trigger.FORK: Phase.FORKED},
    Phase.FAILED: {Trigger.FORK: Phase.FORKED},
    Phase.FORKED: {},
}
"""The phase after each trigger. A trigger that is not listed changes nothing."""

# Each call checks for these two, and a global is found faster than an enum's member.
RUNNING = Phase.RUNNING
FORKED = Phase.FORKED

WITHOUT_THREAD = (Phase.CLOSED, Phase.FAILED, Phase.FORKED)
"""Nothing takes jobs from the queue in these phases, so callers reject their own."""


def closed_error() -> RevstoreError:
    return ClosedError("the store is closed")


def forked_error() -> RevstoreError:
    return Unavailable(
        "a store cannot be used across a fork; open it after the fork, or with "
        "shared=True; a child then needs its own watches, iterators and leases"
    )


def failure_error(failure: Exception) -> RevstoreError:
    """Return the error of a store that has failed while it was open."""
    return _poisoned_error(
        f"the store has failed; close and reopen it: {failure}", failure
    )


def replay_error(failure: Exception) -> RevstoreError:
    """Return the error of a store that has failed while it replayed its log."""
    if isinstance(failure, ConfigError | PluginError):
        return failure  # The log is not at fault.
    return _poisoned_error(f"the log cannot be replayed: {failure}", failure)


def _poisoned_error(text: str, cause: Exception) -> RevstoreError:
    error = PoisonedError(text)
    error.__cause__ = cause
    return error
