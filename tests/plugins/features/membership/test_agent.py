"""The leader's checks of the changes that automatic membership proposes."""

from unittest.mock import Mock

import pytest

from revstore_features.membership.automatic.agent import MembershipAgent
from revstore_features.membership.automatic.change_log import make_logger
from revstore_features.membership.automatic.messages import (
    Proposal,
    Query,
    Report,
    decode,
    encode,
)
from revstore_member.state.requests import MemberChange, MemberChangeKind
from tests.support.members.virtual_cluster import VirtualCluster


@pytest.mark.slow
def test_two_removals_from_one_member_list(tmp_path):
    """Each was judged safe by itself, so only the first one counts."""
    with VirtualCluster(tmp_path, count=5) as cluster:
        cluster.settle()
        leader = cluster.elect("a").replica
        agent = MembershipAgent(leader.settings, Mock(), Mock(), leader)
        seats = agent.describe().seats
        token = leader.settings.cluster_token
        refusals = []
        for name in "de":
            cluster.advance(6.0)
            change = MemberChange(MemberChangeKind.REMOVE, cluster[name].id)
            question = encode(Query(token, proposal=Proposal(change, seats)))
            refusals.append(decode(agent.on_question(question), Report).refusal)
        cluster.advance(1.0)
        assert refusals == ["", "the member list has changed"]
        assert leader.voter_ids() == {cluster[name].id for name in "abce"}


def test_a_change_that_a_stop_interrupts_is_logged(tmp_path, caplog):
    """The other members may still commit it."""
    with VirtualCluster(tmp_path) as cluster:
        cluster.settle()
        leader = cluster.elect("a").replica
        log = make_logger(
            leader, MemberChange(MemberChangeKind.REMOVE, cluster["c"].id)
        )
        leader.stop()
        log(leader.stop_error())
        assert "an operation has an unknown outcome" in caplog.messages
