"""An outvoted member serves only its backup, and still costs the cluster no vote."""

from __future__ import annotations

import pytest

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import health_pb2
from revstore.proto import rpc_pb2 as r
from revstore_member.api import gate
from revstore_member.api.inprocess import open_stream
from revstore_member.replica.damage.rebuild_service import COPY
from revstore_member.replica.settings import PluginChoice
from revstore_member.replica.startup.layout import OUTVOTED
from tests.plugins.features.integrity.trial import (
    HASHED_KINDS,
    KINDS,
    READ,
    Trial,
    role,
)
from tests.support.members.virtual_cluster import UNSYNCED_LOG

pytestmark = pytest.mark.slow

SMALL_SEGMENTS = PluginChoice("segment", {**UNSYNCED_LOG, "segment_bytes": 512})
SHORT_LOG = {"snapshot_count": 5, "catchup_entries": 1, "wal": SMALL_SEGMENTS}
HEALTH = "/grpc.health.v1.Health/Check"


def outvoted(trial):
    """Return the names of the members that refuse a serializable read."""
    request = r.RangeRequest(key=b"x", serializable=True)
    outcomes = {m.name: trial.wait(m.call("KV/Range", request)) for m in trial.up}
    return "".join(name for name in outcomes if "majority's" in f"{outcomes[name]}")


def restart(member, **settings):
    member.close()
    member.start(**settings)


@pytest.mark.sample(every=3)
@pytest.mark.parametrize("odd", "ac")
@pytest.mark.parametrize("kind", KINDS)
def test_every_difference_but_a_password_counts(tmp_path, kind, odd):
    """Only the odd member stops serving, and it does not stay the leader."""
    with Trial(tmp_path) as trial:
        trial.plant(kind, odd)
        trial.run(15)
        assert outvoted(trial) == ("" if kind == "password" else odd)
        (leader,) = trial.leaders()
        assert not leader.replica.data_mismatch
        leader.write(b"later")


@pytest.mark.sample(every=3)
@pytest.mark.parametrize("odd", "bc")
@pytest.mark.parametrize("kind", HASHED_KINDS)
def test_beside_members_without_digests(tmp_path, kind, odd):
    """HashKV outvotes a member too, but only if both peers agree against it."""
    with Trial(tmp_path) as trial:
        trial.make_old("a", "b")
        trial.plant(kind, odd)
        trial.run(40)
        assert outvoted(trial) == ("c" if odd == "c" else "")


@pytest.mark.parametrize(("count", "down"), [(2, ""), (3, "b"), (5, "de")])
def test_no_verdict_without_a_majority(tmp_path, count, down):
    """Members that are down count for neither side."""
    with Trial(tmp_path, count=count) as trial:
        for name in down:
            trial[name].close()
        trial.plant("value", "a")
        trial.run(25)
        assert all(trial.reports())
        assert outvoted(trial) == ""


def test_every_method_is_refused_or_listed(tmp_path):
    """Each refusal makes clients use another member, and the backup still works."""
    with Trial(tmp_path) as trial:
        trial.plant("value", "c")
        trial.run(12)
        member = trial["c"]
        retried = (
            gate.mismatch_error(member.replica),
            errors.NOT_SUPPORTED_FOR_LEARNER,
        )
        for path, method in member.table.items():
            if method.unary is not None:
                error = trial.wait(member.raw_call(path, b""))
            else:
                error = open_stream(member.table, path, {}).error
            is_refused = isinstance(error, ApiError) and error in retried
            assert is_refused != path.startswith(gate.ALLOWED_ON_MISMATCH), path

        health = trial.wait(member.raw_call(HEALTH, b""))
        response = health_pb2.HealthCheckResponse.FromString(health)
        assert response.status == response.NOT_SERVING
        assert "differs" in member.replica.status().errors[0]


@pytest.mark.parametrize("odd", "ac")
def test_open_streams_end(tmp_path, odd):
    """Clients resume their watches and renewals on another member."""
    with Trial(tmp_path) as trial:
        member = trial[odd]
        member.request("Lease/LeaseGrant", r.LeaseGrantRequest(ID=1, TTL=900))
        watch = member.stream("Watch/Watch")
        watch.push(r.WatchRequest(create_request={"key": b"x"}).SerializeToString())
        renewals = member.stream("Lease/LeaseKeepAlive")
        trial.plant("value", odd)
        trial.run(12)
        renewals.push(r.LeaseKeepAliveRequest(ID=1).SerializeToString())
        assert watch.error == renewals.error == gate.mismatch_error(member.replica)
        assert not member.replica.events.data_mismatch_changed


def test_outvoted_member_still_makes_a_quorum(tmp_path):
    """With the leader gone, it votes, and passes on the entries that only it has."""
    with Trial(tmp_path, backend="lmdb") as trial:
        trial.plant("value", "c")
        trial.run(12)
        trial["b"].close()
        trial["a"].write(b"acknowledged")
        trial["a"].close()
        trial["b"].start()
        trial.until(lambda: trial["b"].replica.is_leader, 300)
        trial["b"].write(b"later")
        assert trial["b"].replica.store.get(b"acknowledged")
        assert outvoted(trial) == "c"


@pytest.mark.parametrize("is_note_empty", [False, True])
def test_verdict_outlasts_a_restart(tmp_path, is_note_empty):
    """It holds from the first moment, even if no peer responds. Forcing ends it."""
    with Trial(tmp_path, backend="lmdb") as trial:
        trial.plant("value", "c")
        trial.run(12)
        trial["a"].close()
        trial["b"].close()
        if is_note_empty:
            (trial["c"].path / OUTVOTED).write_bytes(b"")
        restart(trial["c"])
        assert outvoted(trial) == "c"
        trial.run(25)
        assert outvoted(trial) == "c"
        restart(trial["c"], force_new_cluster=True)
        assert outvoted(trial) == ""


@pytest.mark.parametrize("restarts", [False, True])
def test_verdict_ends_when_the_data_agrees(tmp_path, restarts):
    """One equal peer makes a majority, so a wrong verdict corrects itself."""
    with Trial(tmp_path, backend="lmdb") as trial:
        trial.plant("permission", "c")
        trial.run(12)
        assert outvoted(trial) == "c"
        trial["b"].close()
        role(trial["c"].replica, READ)
        if restarts:
            restart(trial["c"])
        trial.run(25)
        assert outvoted(trial) == ""
        assert not (trial["c"].path / OUTVOTED).exists()


def test_outvoted_data_is_not_overwritten(tmp_path):
    """The member refuses a snapshot, because its own data may be the only copy."""
    with Trial(tmp_path, backend="lmdb", **SHORT_LOG) as trial:
        trial.plant("value", "c")
        trial.run(12)
        own_value = trial["c"].replica.store.get(b"planted")
        trial["c"].close()
        fall_behind(trial, trial["a"])
        trial["c"].start()
        trial.run(30)
        assert trial["c"].replica.store.get(b"planted") == own_value


def test_outvoted_data_does_not_spread(tmp_path):
    """It sends no snapshot, neither for a repair nor as the only possible leader."""
    with Trial(tmp_path, backend="lmdb", **SHORT_LOG) as trial:
        trial.plant("value", "c")
        trial.run(12)
        right_value = trial["b"].replica.store.get(b"planted")
        responses = []
        trial["b"].replica.calls.call(trial["c"].id, COPY, b"", 5, responses.append)
        trial.settle()
        assert responses == [errors.CORRUPT]

        trial["b"].close()
        fall_behind(trial, trial["a"])
        trial["a"].close()
        trial["b"].start()
        trial.until(lambda: trial["c"].replica.is_leader, 300)
        trial.run(30)
        assert trial["b"].replica.store.get(b"planted") == right_value


def fall_behind(trial, leader):
    """Write until the running members have purged what a stopped one needs."""
    needed = leader.replica.applied + 1
    for _ in range(100):
        if all(member.replica.wal.first_index() > needed for member in trial.up):
            return
        leader.write(b"load")
        for member in trial.up:
            member.replica.flusher.sync_soon()
        trial.run(1)
    pytest.fail("the log was not purged")
