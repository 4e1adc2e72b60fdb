"""Checks that apply to every call."""

from __future__ import annotations

import pytest

from revstore import errors
from revstore.proto import rpc_pb2 as r
from revstore_member.api.inprocess import invoke, open_stream
from tests.support.members.fake import FakeMember

BAD_UTF8 = "3.6\udcff"
WATCH = "/etcdserverpb.Watch/Watch"


def try_put(member: FakeMember, **metadata: str) -> object:
    """Return a put's response or error."""
    names = {name.replace("_", "-"): value for name, value in metadata.items()}
    call = member.begin("KV/Put", r.PutRequest(key=b"a"), names)
    return call.outcome


def test_learner_restrictions(member: FakeMember) -> None:
    """A learner serves only Status, Snapshot and serializable Range calls."""
    member.is_learner = True
    member.rpc("Maintenance/Status")
    serializable = r.RangeRequest(key=b"a", serializable=True)
    member.call("KV/Range", serializable, r.RangeResponse)
    rejected = errors.NOT_SUPPORTED_FOR_LEARNER
    assert member.rpc_error("KV/Range", key=b"a") == rejected
    assert member.error("KV/Range", b"\x0a\xff") == rejected
    assert try_put(member) == rejected
    health = invoke(member.services, "/grpc.health.v1.Health/Check", b"")
    assert health.outcome == rejected
    assert open_stream(member.services, WATCH).error == rejected
    stream = member.stream("KV/RangeStream", serializable)
    assert stream.error == rejected
    stream = member.stream("Maintenance/Snapshot", r.SnapshotRequest())
    member.run()
    assert stream.error is None
    stream.cancel()


def test_pre_v3_cluster_rejects_calls(member: FakeMember) -> None:
    """Calls fail on a pre-v3 cluster, but not while the version is still unknown."""
    member.cluster.version = "2.3.0"
    assert try_put(member) == errors.NOT_CAPABLE
    assert open_stream(member.services, WATCH).error == errors.NOT_CAPABLE
    for version in ("", "not_decided", "3.0.0", "10.1.0"):
        member.cluster.version = version
        assert isinstance(try_put(member), bytes)


def test_client_version_must_be_utf8(member: FakeMember) -> None:
    """A client version that was not UTF-8 on the wire is rejected."""
    rejected = errors.INVALID_CLIENT_API_VERSION
    assert try_put(member, client_api_version=BAD_UTF8) == rejected
    stream = open_stream(member.services, WATCH, {"client-api-version": BAD_UTF8})
    assert stream.error == rejected
    assert isinstance(try_put(member, client_api_version="3.6 \u00e9"), bytes)


def test_clients_that_require_a_leader(member: FakeMember) -> None:
    """Without a leader, only clients that do not require one are served."""
    assert isinstance(try_put(member, hasleader="true"), bytes)
    member.leader = 0
    assert try_put(member, hasleader="true") == errors.NO_LEADER
    assert member.rpc("KV/Range", key=b"a", serializable=True).count == 1
    stream = open_stream(member.services, WATCH, {"hasleader": "true"})
    assert stream.error == errors.NO_LEADER


def test_leader_loss_fails_hasleader_streams(member: FakeMember) -> None:
    """When the leader is lost, only streams that set hasleader are closed."""
    create = r.WatchRequest(create_request=r.WatchCreateRequest(key=b"a"))
    strict = member.stream(WATCH, create, {"hasleader": "true"})
    lenient = member.stream(WATCH, create)
    assert len(strict.take_all()) == len(lenient.take_all()) == 1
    member.services.leader_lost()
    assert strict.error == errors.NO_LEADER
    assert not lenient.closed
    member.services.leader_lost()
    lenient.cancel()


def test_closed_streams_are_unregistered(member: FakeMember) -> None:
    """Losing the leader does not affect streams that have already closed."""
    metadata = {"hasleader": "true"}
    stream = open_stream(member.services, WATCH, metadata)
    stream.cancel()
    request = r.RangeRequest(key=b"a")
    finished_stream = member.stream("KV/RangeStream", request, metadata)
    rejected = member.stream("KV/RangeStream", r.RangeRequest(), metadata)
    assert rejected.error == errors.EMPTY_KEY
    assert member.services.leader_streams == set()
    member.services.leader_lost()
    assert stream.error is None
    assert finished_stream.error is None


def test_check_order(member: FakeMember) -> None:
    """If several checks fail, the first in etcd's order is reported."""
    member.cluster.version = "2.3.0"
    member.is_learner = True
    member.leader = 0
    member.stopped = True
    metadata = {"client_api_version": BAD_UTF8, "hasleader": "true"}
    assert try_put(member, **metadata) == errors.NOT_CAPABLE
    member.cluster.version = "3.6.0"
    assert try_put(member, **metadata) == errors.NOT_SUPPORTED_FOR_LEARNER
    member.is_learner = False
    assert try_put(member, **metadata) == errors.INVALID_CLIENT_API_VERSION
    del metadata["client_api_version"]
    assert try_put(member, **metadata) == errors.NO_LEADER
    assert try_put(member) == errors.STOPPED


@pytest.mark.parametrize("path", ["Maintenance/Snapshot", "KV/RangeStream"])
def test_stopped_member_rejects_streams(member: FakeMember, path: str) -> None:
    """A stopped member returns STOPPED."""
    member.stopped = True
    assert member.stream(path, r.RangeRequest(key=b"a")).error == errors.STOPPED
