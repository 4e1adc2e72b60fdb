"""Checks that call a listener directly."""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import islice

from revstore.errors import Unavailable
from revstore.interfaces.changes import Change, Reason
from revstore_conformance.failures import ClauseError
from revstore_conformance.listener.harness import ListenerHarness
from revstore_conformance.listener.script import (
    ORDINARY,
    Row,
    Step,
    expect_contents,
    expect_cursor,
    perform,
)

JUMP = 1_800_000_000_000_001
"""A revision after a restore."""
SPECIAL_BYTES = (
    b"\0",
    b"\0\0",
    b"\xff\xfe",
    b"a\0b",
    b"A",
    b"a",
    b"a ",
    b"1",
    b"01",
    b"null",
    b"'\";--\r\n%_\\",
    b"../x",
    b"k" * 2000,
)


def check_factory_starts_nothing(harness: ListenerHarness) -> None:
    """F-01: creating a listener leaves no file and no thread behind."""
    directory = harness.new_directory()
    before = set(threading.enumerate())
    harness.create(directory)
    threads = [thread.name for thread in set(threading.enumerate()) - before]
    if left := [*(path.name for path in directory.iterdir()), *threads]:
        raise ClauseError(f"the factory has created {', '.join(left)}", "nothing")


def check_cursor_is_kept(harness: ListenerHarness) -> None:
    """F-03: each call's cursor comes back, from this instance and from the next."""
    directory = harness.new_directory()
    for number in range(len(ORDINARY)):
        with harness.started(directory) as listener:
            expect_cursor(listener, ORDINARY, [number], "F-03")
            perform(listener, ORDINARY, number)
            if number % 2:
                expect_cursor(listener, ORDINARY, [number + 1], "F-03")


def check_changes_are_stored(harness: ListenerHarness) -> None:
    """F-04, F-05: the destination follows batches, and starts over after a restore."""
    _expect_to_follow(harness, ORDINARY)


def check_failed_call_has_no_effect(harness: ListenerHarness) -> None:
    """F-04, F-05: a call that fails after any number of changes can be repeated."""
    with harness.started(harness.new_directory()) as listener:
        listener.resume()
        for number, step in enumerate(ORDINARY):
            for count in range(len(step.rows) + 1):
                try:
                    perform(listener, ORDINARY, number, partial(_fail_after, count))
                except Exception:
                    expect_cursor(listener, ORDINARY, [number], step.clause)
                else:
                    found = "the call returned, although reading its changes raised"
                    raise ClauseError(found, "an exception", step.clause)
                expect_contents(listener, ORDINARY[:number], step.clause)
            perform(listener, ORDINARY, number)


def check_special_contents(harness: ListenerHarness) -> None:
    """F-06: keys, values and revisions are stored exactly."""
    values = (b"", *SPECIAL_BYTES)
    last = 2**63 - 1
    script = [
        Step(2, [(2, key, b"old" + key) for key in sorted(SPECIAL_BYTES)], Reason.NEW),
        Step(3, [(3, *pair) for pair in zip(SPECIAL_BYTES, values, strict=False)]),
        Step(JUMP, [(JUMP, b"a", None), (JUMP, b"a", b"again"), (JUMP, b"\0\0", None)]),
        Step(last, [(last, b"large", bytes(range(256)) * 4096)]),
    ]
    _expect_to_follow(harness, script, "F-06")


def check_large_revision(harness: ListenerHarness) -> None:
    """F-06: a state and a deletion may have very many keys."""
    keys = [b"%07d" % number for number in range(harness.scaled(100_000))]
    deletions: list[Row] = [(3, key, None) for key in keys[1:]]
    script = [Step(2, [(2, key, b"v") for key in keys], Reason.NEW), Step(3, deletions)]
    _expect_to_follow(harness, script, "F-06")


def check_former_leader_is_refused(harness: ListenerHarness) -> None:
    """F-07: a call that continues from an outdated cursor stores nothing."""
    directory = harness.new_directory()
    is_shared = harness.require_changes(directory).only_on_leader
    harness.require(is_shared, "only_on_leader = False")
    for number in range(len(ORDINARY)):
        with harness.started(directory) as former, harness.started(directory) as leader:
            former.resume()
            leader.resume()
            perform(leader, ORDINARY, number)
            try:
                perform(former, ORDINARY, number)
            except Exception:
                expect_cursor(leader, ORDINARY, [number + 1], "F-07")
            else:
                raise ClauseError("the former leader's call returned", "an exception")
            expect_contents(leader, ORDINARY[: number + 1], "F-07")


def _expect_to_follow(
    harness: ListenerHarness, script: Sequence[Step], clause: str = ""
) -> None:
    with harness.started(harness.new_directory()) as listener:
        listener.resume()
        for number, step in enumerate(script):
            perform(listener, script, number)
            expect_contents(listener, script[: number + 1], clause or step.clause)


def _fail_after(count: int, changes: Iterable[Change]) -> Iterator[Change]:
    yield from islice(changes, count)
    raise Unavailable("the member has stopped")
