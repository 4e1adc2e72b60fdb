"""A member makes no request that its consensus plugin does not declare."""

from __future__ import annotations

from random import Random

import pytest

from revstore.errors import ConfigError
from revstore.hookspecs import ConsensusPlugin
from revstore.interfaces.consensus import ConsensusCapabilities, ConsensusStart
from revstore.plugin.doctor import EmptyLog
from revstore.types import ConfState, HardState
from revstore_member.replica.settings import PluginChoice
from revstore_member.state.requests import MemberChange, MemberChangeKind
from revstore_raft.machine import RaftConsensus
from tests.support.members.virtual_shell import VirtualShell

LEARNER = MemberChange(MemberChangeKind.ADD, peer_urls=("http://b:1",), is_learner=True)


class Plain(RaftConsensus):
    capabilities = ConsensusCapabilities(multi_member=True)


def register(manager):
    manager.register(
        ConsensusPlugin(
            name="plain",
            summary="",
            capabilities=Plain.capabilities,
            factory=lambda start, _: Plain(start),
            api_version=2,
        )
    )


@pytest.fixture
def serve(manager, tmp_path):
    shell = VirtualShell(tmp_path)

    def serve():
        register(manager)
        shell.serve(plugins=manager, consensus=PluginChoice("plain"))
        shell.advance(0.5)
        return shell

    yield serve
    shell.close()


@pytest.mark.slow
def test_undeclared_features_are_refused(serve):
    """Requests for a learner or a transfer fail with the plugin's name."""
    shell, errors = serve(), []
    shell.replica.change_members(LEARNER, errors.append)
    shell.replica.transfer_leader(7, errors.append)
    assert [error.message for error in errors] == [
        "revstore: consensus 'plain' does not support learners",
        "revstore: consensus 'plain' does not support leadership transfer",
    ]


@pytest.mark.slow
def test_only_a_declared_lease_skips_the_quorum(serve):
    """With other members, ``read_index_now`` counts only if leases are declared."""
    replica = serve().replica
    assert replica.reads.can_serve_now()
    replica.member_summary.is_only_member = False
    assert not replica.reads.can_serve_now()


@pytest.mark.parametrize(
    ("members", "feature"),
    [
        (ConfState((1,), learners=(2,)), "learners"),
        (ConfState((1,), voters_outgoing=(2,)), "joint consensus"),
    ],
)
def test_stored_membership_must_be_supported(manager, members, feature):
    """A plugin cannot take over a cluster whose membership it would miscount."""
    register(manager)
    start = ConsensusStart(1, HardState(), members, 0, EmptyLog(), Random(0))
    with pytest.raises(ConfigError, match=f"uses {feature}, which consensus 'plain'"):
        manager.make_consensus("plain", start)


def test_missing_safeguards_are_logged(manager, caplog):
    """Operators learn at startup that a cluster has no pre-vote or quorum check."""
    register(manager)
    start = ConsensusStart(1, HardState(), ConfState((1, 2)), 0, EmptyLog(), Random(0))
    manager.make_consensus("plain", start)
    missing = [record.fields["capability"] for record in caplog.records]
    assert missing == ["pre_vote", "check_quorum"]
