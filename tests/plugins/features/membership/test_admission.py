"""With authentication, a process needs a proof to join by itself, or to make calls."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from revstore.proto import rpc_pb2
from revstore.version import revstore_version
from revstore_features.membership.automatic.admission import unlisted_urls
from revstore_features.membership.automatic.agent import MembershipAgent
from revstore_features.membership.automatic.messages import (
    Proposal,
    Query,
    Report,
    decode,
    encode,
)
from revstore_member.replica.peers.calls import NOT_SENT, PeerCalls
from revstore_member.replica.peers.peering import Peering
from revstore_member.server.old_releases import PROGRAM, serve_program
from revstore_member.state.requests import MemberChange, MemberChangeKind
from tests.support.members.virtual_cluster import VirtualCluster

POD = "http://db-0.db-peers.prod.svc:2380"
LISTED = "http://b:2380"
UNLISTED = "http://stranger:2380"


@pytest.mark.parametrize(
    ("listed", "url", "is_accepted"),
    [
        (LISTED, LISTED, True),
        (LISTED, "http://b:2381", False),
        ("http://db-1.example.com:2380", "http://db-2.example.com:2380", False),
        ("http://10.0.0.1:2380", "http://10.0.0.2:2380", False),
        (POD, "http://db-12.db-peers.prod.svc:2380", True),
        (POD, "http://web-1.db-peers.prod.svc:2380", False),
        (POD, "http://db-1.other.prod.svc:2380", False),
        (POD, "http://db-1.db-peers.test.svc:2380", False),
        (POD, "http://db-1.db-peers.prod.svc:2381", False),
        (POD, "http://db-1.db-peers.prod.svc.example.com:2380", False),
        (POD, "http://db-1.db-peers.prod.svc:2380@example.com:2380", False),
        ("http://a-0.b.c.svc.k8s.local:1", "http://a-1.b.c.svc.k8s.local:1", True),
    ],
)
def test_listed_urls(listed, url, is_accepted):
    """A roster lists its URLs, and the other pods of their StatefulSet."""
    member = Report(token="", urls=(listed,), roster={"a": (listed,)})
    assert unlisted_urls([url], [member]) == ([] if is_accepted else [url])


def enable_auth(member):
    user = rpc_pb2.AuthUserAddRequest(name="root", password="pw")
    member.request("Auth/UserAdd", user)
    role = rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root")
    member.request("Auth/UserGrantRole", role)
    member.request("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())


@pytest.fixture
def cluster(tmp_path):
    with VirtualCluster(tmp_path, count=1, bcrypt_cost=4) as cluster:
        cluster.elect("a")
        yield cluster


@pytest.mark.parametrize(
    ("protection", "kind", "urls", "is_added"),
    [
        ("none", "ADD", (UNLISTED,), True),
        ("certificates", "ADD", (UNLISTED,), True),
        ("passwords", "ADD", (LISTED,), True),
        ("passwords", "ADD", (UNLISTED,), False),
        ("passwords", "ADD", (LISTED, UNLISTED), False),
        ("passwords", "UPDATE", (UNLISTED,), False),
    ],
)
def test_proposals(cluster, protection, kind, urls, is_added):
    """No change brings an unlisted URL into the member list without a certificate."""
    leader = cluster["a"].replica
    if protection != "none":
        enable_auth(cluster["a"])
    settings = replace(leader.settings, initial_cluster=cluster.urls | {"b": (LISTED,)})
    verifies_peers = protection == "certificates"
    agent = MembershipAgent(
        settings, Mock(), Mock(), leader, verifies_peers=verifies_peers
    )
    change = MemberChange(MemberChangeKind[kind], 7, urls, is_learner=True)
    proposal = Proposal(change, agent.describe().seats)
    question = encode(Query(settings.cluster_token, urls, proposal=proposal))
    refusal = decode(agent.on_question(question), Report).refusal
    cluster.advance(1.0)
    assert len(leader.members()) == 1 + is_added
    assert ("member add" in refusal) != is_added


def test_calls_need_a_seat(cluster):
    """Once authentication is on, a sender that is no member reaches no handler."""
    leader = cluster["a"].replica
    leader.calls.serve("echo", lambda sender, body, respond: respond(body))

    def call_as(sender, name="echo"):
        def send(to, payload):
            leader.receive_call(sender, payload)
            return True

        caller = PeerCalls(cluster.clock, send, seed=0)
        links = Mock()
        links.send = lambda to, lane, payload: caller.receive(leader.member_id, payload)
        leader.disconnect()
        Peering(leader).use(links, Mock())
        results = []
        caller.call(leader.member_id, name, b"secret", 1.0, results.append)
        return results

    assert call_as(7) == [b"secret"]
    enable_auth(cluster["a"])
    assert call_as(7) == [NOT_SENT]
    assert call_as(leader.member_id) == [b"secret"]
    # A leader that joined while this member was down asks this before it sends entries.
    serve_program(leader)
    assert call_as(7, PROGRAM) == [revstore_version().encode()]
