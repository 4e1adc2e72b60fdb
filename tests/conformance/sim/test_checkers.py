"""Each checker reports real violations, and nothing else."""

from __future__ import annotations

from contextlib import nullcontext
from random import Random

import pytest

from revstore.proto import kv_pb2, rpc_pb2
from revstore.types import Entry, Event
from revstore_conformance.consensus.safety import SafetyRules
from revstore_sim import final_checks
from revstore_sim.journal import Journal
from revstore_sim.linearizability import Action, Operation
from revstore_sim.profile import CALM
from revstore_sim.requests import Requests
from revstore_sim.world import Violation, World


@pytest.mark.parametrize(
    ("committed_in", "leader_term", "last", "ok"),
    [
        # In seed 531 a member froze while campaigning, and later won the election for
        # that stale term.
        ([4], 3, Entry(2, 59), True),
        ([4], 5, Entry(2, 63), True),
        ([4], 5, Entry(2, 59), False),
        ([4], 5, Entry(3, 63), False),
        # A restarted member reports old entries as committed again, in a later term.
        ([4, 9], 5, Entry(2, 59), False),
    ],
)
def test_leader_completeness(
    committed_in: list[int], leader_term: int, last: Entry, ok: bool
) -> None:
    """A leader needs an entry only if it was committed before the leader's term."""
    rules = SafetyRules(World(0, CALM).fail)
    log = [Entry(last.term, index + 1) for index in range(last.index)]
    for term in committed_in:
        rules.require_after(term, Entry(2, 63))
    with nullcontext() if ok else pytest.raises(Violation, match="completeness"):
        rules.check_complete("m1", leader_term, log.__contains__)


@pytest.mark.parametrize(
    ("entries", "previous_term", "ok"),
    [
        ([Entry(2, 5, b"a"), Entry(2, 6)], 1, True),
        ([Entry(2, 5, b"a")], None, True),
        ([Entry(3, 5, b"b")], 2, True),
        ([Entry(2, 5, b"b")], None, False),
        ([Entry(2, 5, b"a")], 2, False),
        ([Entry(2, 4), Entry(2, 5, b"a")], 1, False),
        ([Entry(3, 5), Entry(3, 7)], 1, False),
    ],
)
def test_log_matching(
    entries: list[Entry], previous_term: int | None, ok: bool
) -> None:
    """An entry's term and index fix its data and the term before it, if that is known."""
    rules = SafetyRules(World(0, CALM).fail)
    rules.check_appended("m1", [Entry(2, 5, b"a")], 1)
    with nullcontext() if ok else pytest.raises(Violation, match="log matching"):
        rules.check_appended("m2", entries, previous_term)


def test_repeated_write_is_detected() -> None:
    """A value that was written twice means that a call was executed twice."""
    world = World(0, CALM)
    journal = Journal(world)
    for revision, value in enumerate((b"c1.1", b"c2.1", b"c1.1"), 2):
        final_checks.check_applied_at_most_once(world, journal)
        row = kv_pb2.KeyValue(key=b"k/0/0", value=value).SerializeToString()
        journal.record("m1", [Event(revision, 0, b"k/0/0", row, False)])
    with pytest.raises(Violation, match="revisions 2 and 4"):
        final_checks.check_applied_at_most_once(world, journal)


def test_transaction_results_are_matched_by_position() -> None:
    """Swapped results must stay swapped in the history, so that the check fails."""
    operation = Operation("c", 0, then=(Action("get", b"a"), Action("get", b"b")))
    response = rpc_pb2.TxnResponse(succeeded=True)
    for key in (b"b", b"a"):
        response.responses.add().response_range.kvs.add(key=key, value=key)
    requests = Requests("c", Random(0), 1, 2, lambda: 1.0)
    result = requests.finish(operation, "Txn", response.SerializeToString(), "m1")
    assert result.seen == (b"b", b"a")
