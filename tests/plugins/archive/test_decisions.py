"""The archive's decision tables, over all their inputs."""

from itertools import product

from revstore_archive import catalog
from revstore_archive.log_matching import Relation
from revstore_archive.new_timeline import Family, choose_family
from revstore_archive.start_check import State, next_state
from revstore_archive.takeover import choose_timeline
from revstore_archive.upload_policy import (
    IDLE_INTERVALS,
    Action,
    Writer,
    is_head_due,
    is_segment_due,
    next_action,
)

BOTH = (False, True)
INTERVALS = (0, 0.99, 1, IDLE_INTERVALS - 0.01, IDLE_INTERVALS, float("inf"))


def every(**values):
    """Yield the keyword arguments for each combination of values."""
    for combination in product(*values.values()):
        yield dict(zip(values, combination, strict=True))


def test_only_an_active_writer_uploads_and_only_a_leader_takes_over():
    """A deposed writer gets one last upload, and an overtaken one gets none."""
    found = {}
    for writer, is_leader in product(Writer, BOTH):
        action = next_action(writer, is_leader=is_leader)
        found.setdefault(action, set()).add((writer, is_leader))
    assert found == {
        Action.UPLOAD: {(Writer.ACTIVE, True)},
        Action.UPLOAD_LAST: {(Writer.ACTIVE, False)},
        Action.TAKE_OVER: {(Writer.NONE, True), (Writer.CONFLICT, True)},
        Action.STAND_BY: {(Writer.NONE, False), (Writer.CONFLICT, False)},
        Action.RESET: {(Writer.OVERTAKEN, True), (Writer.OVERTAKEN, False)},
    }


def test_segment_needs_both_content_and_an_occasion():
    """Elections count as content only if a restart would lose them."""
    for facts in every(
        has_requests=BOTH,
        is_header_stale=BOTH,
        is_full=BOTH,
        is_last_chance=BOTH,
        has_local_log=BOTH,
        intervals=INTERVALS,
    ):
        would_be_lost = facts["is_last_chance"] and not facts["has_local_log"]
        content = facts["has_requests"] or facts["is_header_stale"] or would_be_lost
        occasion = (
            facts["is_last_chance"] or facts["is_full"] or facts["intervals"] >= 1
        )
        assert is_segment_due(**facts) == (content and occasion), facts


def test_head_trails_by_a_bounded_number_and_catches_up_in_a_pause():
    """A head that is up to date is never written again."""
    limit = catalog.SEGMENTS_PER_HEAD
    for facts in every(has_uploaded=BOTH, is_last_chance=BOTH, intervals=INTERVALS):
        is_idle = facts["is_last_chance"] or facts["intervals"] >= IDLE_INTERVALS
        first = 1 if is_idle and not facts["has_uploaded"] else limit
        due = [
            n for n in range(-1, limit + 2) if is_head_due(segments_behind=n, **facts)
        ]
        assert due == list(range(first, limit + 2)), facts


def test_leader_continues_its_newest_own_timeline_and_avoids_a_gap():
    """It never continues a timeline that is not known to be its own."""
    for count in range(5):
        for relations in product(Relation, repeat=count):
            own = [n for n, relation in enumerate(relations) if relation.is_own]
            without_gap = [n for n in own if relations[n] is Relation.CONTIGUOUS]
            assert choose_timeline(relations) == [*without_gap, *own, None][0]


def test_family_is_kept_unless_the_old_timeline_may_be_a_copys():
    """Only a forced recovery in place makes a diverged store the successor."""
    for relation, forced, others in product(Relation, BOTH, BOTH):
        family = choose_family(
            relation, was_forced_here=forced, has_other_writers=others
        )
        is_same = relation.is_own or (relation is Relation.UNKNOWN and others)
        assert (family is Family.SAME) == is_same
        assert (family is Family.SUCCESSOR) == (
            relation is Relation.DIVERGED and forced
        )


def test_member_stops_only_if_it_is_still_behind_after_catching_up():
    """A passed check is final, unless the archive had no timeline of the store."""
    empty, passed = State.PASSED_EMPTY, State.PASSED
    # The next state without a timeline, with one, and with one that is ahead.
    expected = {
        State.PENDING: (empty, passed, State.CATCHING_UP),
        empty: (empty, passed, State.CATCHING_UP),
        State.CATCHING_UP: (passed, passed, State.STOPPED),
        passed: (passed, passed, passed),
        State.STOPPED: (State.STOPPED,) * 3,
    }
    for state in State:
        assert expected[state] == (
            next_state(state, has_timeline=False, is_behind=False),
            next_state(state, has_timeline=True, is_behind=False),
            next_state(state, has_timeline=True, is_behind=True),
        )
