"""Property tests that compare the optimized code against simple models."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
)
from revstore.types import ConfState, Entry, EntryType
from revstore_raft.config import NO_LIMIT
from revstore_raft.log import RaftLog
from revstore_raft.membership import (
    Changer,
    InvalidChangeError,
    decode_change,
    encode_change,
    restore,
)
from revstore_raft.progress import Inflights, Progress
from revstore_raft.sizes import entries_size, entry_size, limit_size, payload_size
from revstore_raft.tracker import (
    Membership,
    VoteResult,
    joint_committed,
    joint_vote,
    majority_committed,
    majority_vote,
)
from revstore_sim.scenarios.storage import StubStorage

INDEXES = st.integers(0, 30)
IDS = st.integers(1, 7)
VOTERS = st.sets(IDS, max_size=7)
WINDOW = (4, NO_LIMIT)


def model_committed(acked: Sequence[int]) -> int:
    """Return the committed index by testing each index."""
    if not acked:
        return NO_LIMIT
    index = 0
    while 2 * sum(value > index for value in acked) > len(acked):
        index += 1
    return index


@given(st.lists(INDEXES, max_size=9))
def test_majority_commit(acked: list[int]) -> None:
    """The committed index matches the model."""
    assert majority_committed(acked) == model_committed(acked)


@pytest.mark.slow
@given(st.lists(INDEXES, max_size=6), st.lists(INDEXES, max_size=6))
def test_joint_commit(incoming: list[int], outgoing: list[int]) -> None:
    """An index must be committed in every non-empty configuration."""
    index = joint_committed(incoming, outgoing)
    assert index == min(model_committed(incoming), model_committed(outgoing))
    assert index == joint_committed(outgoing, incoming)
    assert joint_committed(incoming, ()) == majority_committed(incoming)
    assert joint_committed(incoming, incoming) == majority_committed(incoming)


@pytest.mark.slow
@given(st.lists(INDEXES, min_size=1, max_size=7), st.data())
def test_commit_is_monotonic(acked: list[int], data: st.DataObject) -> None:
    """A new acknowledgement never lowers the committed index."""
    position = data.draw(st.integers(0, len(acked) - 1))
    increased = list(acked)
    increased[position] += data.draw(st.integers(1, 9))
    assert majority_committed(increased) >= majority_committed(acked)


def model_vote(votes: dict[int, bool], *configurations: set[int]) -> VoteResult:
    """Decide a vote by trying every way in which the missing members could vote."""
    missing = set[int]().union(*configurations) - votes.keys()
    outcomes = set()
    for guess in product((False, True), repeat=len(missing)):
        final = votes | dict(zip(missing, guess, strict=True))
        won = all(2 * sum(final[v] for v in c) > len(c) for c in configurations if c)
        outcomes.add(VoteResult.WON if won else VoteResult.LOST)
    return outcomes.pop() if len(outcomes) == 1 else VoteResult.PENDING


@pytest.mark.slow
@given(VOTERS, st.dictionaries(IDS, st.booleans()))
def test_majority_vote(voters: set[int], votes: dict[int, bool]) -> None:
    """A vote is won or lost when further votes cannot change the result."""
    expected = model_vote(votes, voters)
    assert majority_vote(voters, votes) is expected
    assert joint_vote(voters, (), votes) is expected
    assert joint_vote(voters, voters, votes) is expected


@pytest.mark.slow
@given(VOTERS, VOTERS, st.dictionaries(IDS, st.booleans()))
def test_joint_vote(
    incoming: set[int], outgoing: set[int], votes: dict[int, bool]
) -> None:
    """A joint vote succeeds only with a majority in both configurations."""
    expected = model_vote(votes, incoming, outgoing)
    assert joint_vote(incoming, outgoing, votes) is expected
    assert joint_vote(outgoing, incoming, votes) is expected


# ---- memberships ----


STEPS = st.lists(
    st.builds(
        ConfChangeSingle, st.sampled_from(list(ConfChangeType)), st.integers(0, 6)
    ),
    max_size=6,
)


def model_change(
    old: Membership, kind: str, steps: Sequence[ConfChangeSingle]
) -> Membership | None:
    """Return the membership after a change, or None if the change is not allowed."""
    voters, learners = old.incoming, old.learners | old.learners_next
    if kind == "leave":
        return Membership(voters, learners=learners) if old.outgoing else None
    if old.outgoing or (kind == "enter" and not voters):
        return None
    for step in steps:
        if step.node_id and step.type != ConfChangeType.UPDATE_NODE:
            voters, learners = voters - {step.node_id}, learners - {step.node_id}
            if step.type == ConfChangeType.ADD_NODE:
                voters |= {step.node_id}
            elif step.type == ConfChangeType.ADD_LEARNER_NODE:
                learners |= {step.node_id}
    if not voters or (kind == "simple" and len(voters ^ old.incoming) > 1):
        return None
    if kind == "simple":
        return Membership(voters, learners=learners)
    demoted = learners & old.incoming
    return Membership(voters, old.incoming, learners - demoted, demoted, True)


KINDS = st.sampled_from(["simple", "enter", "leave"])


@pytest.mark.slow
@given(st.lists(st.tuples(KINDS, STEPS), max_size=8))
def test_memberships(changes: list[tuple[str, list[ConfChangeSingle]]]) -> None:
    """Any sequence of changes matches the model, and the result can be restored."""
    membership, progress = restore(ConfState(), 0, WINDOW)
    for index, (kind, steps) in enumerate(changes):
        expected, before = model_change(membership, kind, steps), repr(progress)
        changer = Changer(membership, progress, index, WINDOW)
        try:
            if kind == "leave":
                membership, progress = changer.leave_joint()
            elif kind == "enter":
                membership, progress = changer.enter_joint(True, steps)
            else:
                membership, progress = changer.simple(steps)
        except InvalidChangeError:
            assert expected is None
            assert repr(progress) == before
        else:
            assert membership == expected
            assert restore(membership.conf_state(), index, WINDOW)[0] == membership


@pytest.mark.slow
@given(st.sets(IDS, min_size=1), STEPS)
def test_quorums_overlap_after_a_simple_change(
    voters: set[int], steps: list[ConfChangeSingle]
) -> None:
    """Every quorum before a simple change overlaps every quorum after it."""
    start = restore(ConfState(tuple(sorted(voters))), 1, WINDOW)
    try:
        after, _ = Changer(*start, 1, WINDOW).simple(steps)
    except InvalidChangeError:
        return
    union = voters | after.incoming
    needed = len(voters) // 2 + 1 + len(after.incoming) // 2 + 1
    assert needed > len(union)


@pytest.mark.slow
@given(STEPS, st.sampled_from(list(ConfChangeTransition)), st.binary(max_size=9))
def test_change_encoding(
    steps: list[ConfChangeSingle], transition: ConfChangeTransition, context: bytes
) -> None:
    """Changes survive an encoding round trip."""
    change = ConfChange(tuple(steps), transition, context)
    assert decode_change(*encode_change(change)) == change


def test_empty_change_leaves_joint_consensus() -> None:
    """Empty data is decoded as an empty change."""
    assert decode_change(EntryType.CONF_CHANGE_V2, b"") == ConfChange()


# ---- sizes and windows ----


ENTRIES = st.lists(
    st.tuples(st.sampled_from((0, 1, 5, 127, 128, 200)), st.booleans()), max_size=12
).map(
    lambda rows: [
        Entry(300 if new_term else 3, 120 + n, bytes(size))
        for n, (size, new_term) in enumerate(sorted(rows, key=lambda row: row[1]))
    ]
)


@given(ENTRIES)
def test_sizes(entries: list[Entry]) -> None:
    """A batch's size is the sum of its entries' sizes."""
    assert entries_size(entries) == sum(entry_size(entry) for entry in entries)
    assert payload_size(entries) == sum(len(entry.data) for entry in entries)


@given(ENTRIES, st.integers(0, 900))
def test_limit_size(entries: list[Entry], bytes_max: int) -> None:
    """The result is the longest prefix that fits, but has at least one entry."""
    prefix = list(limit_size(entries, bytes_max))
    assert prefix == entries[: len(prefix)]
    assert bool(prefix) == bool(entries)
    assert len(prefix) <= 1 or entries_size(prefix) <= bytes_max
    if len(prefix) < len(entries):
        assert entries_size(entries[: len(prefix) + 1]) > bytes_max


@pytest.mark.slow
@given(
    st.integers(1, 5),
    st.integers(1, 50),
    st.lists(st.tuples(st.booleans(), st.integers(1, 20)), max_size=40),
)
def test_inflights(
    count_max: int, bytes_max: int, steps: list[tuple[bool, int]]
) -> None:
    """The window contains all unacknowledged messages, within both limits."""
    window = Inflights(count_max, bytes_max)
    model: list[tuple[int, int]] = []
    index = 0
    for is_send, number in steps:
        full = len(model) >= count_max or sum(size for _, size in model) >= bytes_max
        assert window.full() is full
        if is_send and not full:
            index += number
            window.add(index, number)
            model.append((index, number))
        elif not is_send:
            window.free_up_to(index - number)
            model = [(last, size) for last, size in model if last > index - number]
        assert window.count() == len(model)


def test_probing_resets_the_sent_commit_index() -> None:
    """Probing resends the commit index, since messages may have been lost."""
    progress = Progress(5, Inflights(4, NO_LIMIT))
    progress.match = 4
    progress.become_replicate()
    progress.sent_entries(3, 0)
    progress.sent_commit = 7
    assert not progress.can_bump_commit(7)
    progress.become_probe()
    assert (progress.next, progress.sent_commit) == (5, 4)
    progress.maybe_update(7)
    assert progress.can_bump_commit(7)


# ---- the log ----


@given(st.integers(0, 10_000), st.sampled_from((20, 60, NO_LIMIT)))
def test_log_matches_list_model(seed: int, bytes_max: int) -> None:
    """The log behaves like a list under appends, writes, applies and compactions."""
    random = Random(seed)
    storage = StubStorage()
    log = RaftLog(storage, bytes_max)
    model: list[Entry] = []
    pending: list[tuple[Entry, ...]] = []
    applied: list[Entry] = []
    term = 1
    for _ in range(60):
        action = random.randrange(7)
        if action == 0:
            term += 1
        elif action <= 2:
            first = random.randint(log.committed + 1, len(model) + 1)
            count = random.randrange(1, 4)
            new = tuple(
                Entry(term, first + n, bytes(random.randrange(20)))
                for n in range(count)
            )
            log.append(new)
            model = model[: first - 1] + list(new)
        elif action == 3 and model:
            log.commit_to(random.randint(log.committed, len(model)))
        elif action == 4:
            storage.append(log.unstable.next_entries())
            log.unstable.accept()
            if model and log.unstable.entries:
                last = log.unstable.in_progress - 1
                log.stable_to(model[last - 1].term, last)
        elif action == 5:
            page = log.next_committed(allow_unstable=False)
            if page:
                pending.append(page)
                log.accept_applying(page[-1].index, entries_size(page), False)
        elif pending:
            page = pending.pop(0)
            applied += page
            log.applied_to(page[-1].index, entries_size(page))
            if random.random() < 0.3:
                storage.compact(random.randint(log.first_index(), log.applied))
        check_log(log, model)
        assert applied == model[: log.applied]


def check_log(log: RaftLog, model: list[Entry]) -> None:
    assert log.last_index == len(model)
    first = log.first_index()
    for index in range(first, len(model) + 1):
        assert log.term(index) == model[index - 1].term
    assert log.term(len(model) + 1) is None
    if first > 1:
        assert log.slice(first - 1, first) is None
        assert log.term(first - 1) is not None
    if first > 2:
        assert log.term(first - 2) is None
    if first <= len(model):
        assert list(log.slice(first, len(model) + 1) or ()) == model[first - 1 :]
