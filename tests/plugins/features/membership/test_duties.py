"""The next task of a running member with ``--auto-membership``."""

from revstore_features.membership.automatic.decision import Duty, decide_duty
from tests.support.tables import first_match, switches


def test_table():
    """``decide_duty`` agrees with its table, for every input."""
    for is_in_roster, is_learner, is_healthy, is_removed in switches(4):
        duty = decide_duty(
            is_in_roster=is_in_roster,
            is_learner=is_learner,
            is_healthy=is_healthy,
            is_removed=is_removed,
        )
        assert duty is first_match(
            (is_removed, Duty.SURVEY),
            (not is_in_roster, Duty.LEAVE),
            (is_learner, Duty.GET_PROMOTED),
            (is_healthy, Duty.PING_FOUNDER),
            (True, Duty.SURVEY),
        )
