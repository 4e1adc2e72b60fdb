"""Planted differences are reported within a minute, and healthy members never are."""

from __future__ import annotations

import logging
import shutil
from itertools import product
from random import Random

import pytest

from revstore import errors
from revstore.proto import rpc_pb2 as r
from revstore_features.integrity.agreement import differences, digests, hashes
from revstore_member.replica.cluster.blame import WHOLE_CLUSTER
from revstore_member.state.lease.apply import apply_checkpoint
from revstore_member.state.requests import Tag
from tests.plugins.features.integrity.trial import (
    HASHED_KINDS,
    KINDS,
    READ,
    WRITE,
    Trial,
    grant,
    role,
    user,
)

pytestmark = pytest.mark.slow


def logged(caplog, message=differences.DIFFERS):
    records = [each for each in caplog.records if each.getMessage() == message]
    assert all(record.levelno == logging.ERROR for record in records)
    return [record.fields for record in records]


@pytest.mark.sample(every=3)
@pytest.mark.parametrize(("kind", "odd", "busy"), list(product(KINDS, "ac", (0, 1))))
def test_difference_is_reported(tmp_path, caplog, kind, odd, busy):
    """All members name the odd one, also if it leads, and raise no alarm."""
    with Trial(tmp_path) as trial:
        trial.plant(kind, odd)
        trial.run(30, busy)
        assert trial.reports() == [odd] * 3
        assert trial.alarms() == []
        assert bool(trial["a"].digest_check.digests.marker_index) == busy
        lines = logged(caplog)
        assert [line["member"] for line in lines] == [f"{trial[odd].id:x}"] * 3
        assert all(KINDS[kind][0] in line["differs"].split(",") for line in lines)


@pytest.mark.sample(every=3)
@pytest.mark.parametrize(
    ("kind", "odd", "busy"), list(product(HASHED_KINDS, "ac", (0, 1)))
)
def test_difference_from_older_members(tmp_path, kind, odd, busy):
    """A follower finds differences in keys with HashKV, and proposes no marker."""
    with Trial(tmp_path) as trial:
        trial.make_old("a", "b")
        trial.plant(kind, odd)
        trial.run(40, busy)
        assert trial.reports() == ["", "", odd]
        assert not trial["c"].digest_check.digests.marker_index


def test_hashing_has_a_budget(tmp_path):
    """After a hash that took two seconds, the next one waits fifty times as long."""
    with Trial(tmp_path) as trial:
        trial.make_old("a", "b")
        store, times = trial["c"].replica.store, []
        make_job = store.hash_kv_steps

        def slow_job(revision):
            times.append(trial.clock.time)
            trial.clock.time += 2
            return make_job(revision)

        store.hash_kv_steps = slow_job
        trial.run(130)
        first, second = times
        assert second - first >= 2 * hashes.PAUSE_FACTOR


def test_two_members(tmp_path, caplog):
    """Without a majority, both sides are named, and named again later."""
    with Trial(tmp_path, count=2) as trial:
        trial.plant("value", "b")
        trial.run(20)
        assert trial.reports() == ["ab", "ab"]
        assert len(logged(caplog, differences.UNDECIDED)) == 4
        trial.clock.time += differences.REPEAT_S
        trial.run(1)
        assert len(logged(caplog, differences.UNDECIDED)) == 8


def test_three_different_members(tmp_path, caplog):
    """None has a majority against it. Another aspect still shows its odd member."""
    with Trial(tmp_path, corrupt_check_s=3600) as trial:
        for member in trial.up:
            user(member.replica, password=member.name.encode())
        trial.run(12)
        assert trial.reports() == ["abc"] * 3
        assert not logged(caplog)
        trial.plant("range end", "b")
        trial.run(12)
        assert {line["name"] for line in logged(caplog)} == {"b"}
        assert trial.alarms() == [trial["b"].id]


def test_odd_member_keeps_its_blame_while_a_peer_is_down(tmp_path, caplog):
    """The peers' values change with every write, and can no longer be compared."""
    with Trial(tmp_path) as trial:
        trial.plant("value", "c")
        trial.run(12)
        trial["b"].close()
        trial.run(25, busy=True)
        assert trial.reports() == ["c"] * 2
        assert not logged(caplog, differences.UNDECIDED)


@pytest.mark.parametrize("kind", ["value", "old value", "lease ID", "permission"])
def test_report_lasts_until_removal(tmp_path, kind):
    """Neither a stop nor a restart of all members clears a report."""
    with Trial(tmp_path, backend="lmdb") as trial:
        trial.plant(kind, "c")
        for member in trial.up:
            member.close()
            member.start()
        trial.elect("a")
        trial.run(12)
        assert trial.reports() == ["c"] * 3
        trial["c"].close()
        trial.run(25)
        assert trial.reports() == ["c"] * 2
        trial["a"].call("Cluster/MemberRemove", r.MemberRemoveRequest(ID=trial["c"].id))
        trial.run(15)
        assert trial.reports() == [""] * 2


def test_repair_clears_the_report(tmp_path):
    """A repaired member does not go on to blame a peer that is down."""
    with Trial(tmp_path) as trial:
        trial.plant("permission", "c")
        trial.run(12)
        trial["b"].close()
        role(trial["c"].replica, READ)
        trial.run(25)
        assert trial.reports() == [""] * 2


@pytest.mark.parametrize("flag", ["corrupt_check_s", "compact_hash_check_s"])
@pytest.mark.parametrize("count", [2, 3])
def test_alarm_under_etcds_flags(tmp_path, flag, count):
    """With a corruption check enabled, any difference but a password's is an alarm."""
    with Trial(tmp_path, count=count, **{flag: 3600}) as trial:
        trial.plant("password", "b")
        trial.run(10)
        assert trial.alarms() == []
        trial.plant("lease ID", "b")
        trial.run(10)
        assert trial.alarms() == [trial["b"].id if count == 3 else WHOLE_CLUSTER]


def test_disabled(tmp_path):
    """With an interval of 0, members make no calls."""
    with Trial(tmp_path, digest_check_s=0) as trial:
        calls = trial.record_calls()
        trial.run(20)
        assert calls == []


def test_idle_cluster_writes_nothing(tmp_path):
    """Comparisons go on without a log entry or a flush, also after a busy time."""
    with Trial(tmp_path) as trial:
        trial.run(25, busy=True)
        trial.run(6)
        leader = trial["a"].replica
        before = leader.wal.last_index(), leader.flusher.started
        trial["a"].digest_check.differences.compared_at = compared_at = {}
        trial.run(40)
        assert (leader.wal.last_index(), leader.flusher.started) == before
        assert len(compared_at) == 2


def test_equivalent_encodings(tmp_path):
    """Permission order, empty options, minimum TTLs and checkpoints may differ."""
    with Trial(tmp_path, count=2) as trial:
        first, second = (member.replica for member in trial.up)
        role(first, READ, WRITE)
        role(second, WRITE, READ, WRITE)
        user(first, roles=["x", "y"])
        user(second, roles=["y", "x"], options={})
        first.lessor.min_ttl_s = 75
        for replica in (first, second):
            grant(replica, 1, 1)
            grant(replica, 2, 900)
        request = r.LeaseCheckpointRequest(checkpoints=[{"ID": 2, "remaining_TTL": 99}])
        apply_checkpoint(second.store, second.lessor, request)
        second.lessor.reload()
        trial.run(12)
        assert trial["a"].digest_check.differences.compared_at
        assert trial.reports() == [""] * 2


@pytest.mark.parametrize("old", ["", "b"])
def test_healthy_members(tmp_path, caplog, long_run, old):
    """Backends, compactions, restarts and snapshots cause no report."""
    settings = {"snapshot_count": 5, "catchup_entries": 1, "digest_check_s": 1.0}
    backends = {"a": "lmdb", "b": "memory", "c": "rocksdb"}
    for seed in range(30 if long_run else 1):
        random = Random(seed)
        with Trial(tmp_path / "trial", backends=backends, **settings) as trial:
            trial.make_old(*old)
            for second in range(48):
                for _ in range(random.randrange(6)):
                    propose_something(trial["a"], random)
                if second % 24 == 4:
                    trial["c"].crash()
                elif second % 24 == 12:
                    trial["c"].start()
                trial.run(1, busy=random.random() < 0.5)
                assert not any(trial.reports()), f"seed {seed}: {logged(caplog)}"
            assert len(trial["c"].digest_check.differences.compared_at) == 2
        shutil.rmtree(tmp_path / "trial")


def propose_something(member, random):
    key, lease = b"k%d" % random.randrange(8), random.randrange(3)
    revision = member.replica.store.revision - random.randrange(3)
    requests = [
        *[(Tag.PUT, r.PutRequest(key=key, value=random.randbytes(4), lease=lease))] * 5,
        (Tag.DELETE_RANGE, r.DeleteRangeRequest(key=key, range_end=b"l")),
        (Tag.LEASE_GRANT, r.LeaseGrantRequest(ID=lease, TTL=100)),
        (Tag.LEASE_REVOKE, r.LeaseRevokeRequest(ID=lease)),
        (Tag.COMPACTION, r.CompactionRequest(revision=revision)),
        (Tag.AUTH_ROLE_ADD, r.AuthRoleAddRequest(name=key.decode())),
    ]
    member.propose(*random.choice(requests))


def test_malformed_calls(tmp_path):
    """A bad request gets an error, and a bad response is no difference."""
    with Trial(tmp_path) as trial:
        calls, responses = trial["b"].replica.calls, []
        calls.serve_local(digests.DIGEST, b"x", responses.append)
        assert responses[0].code == errors.Code.INVALID_ARGUMENT
        calls._handlers[digests.DIGEST] = lambda sender, body, respond: respond(b"x")
        trial.run(12)
        assert trial.reports() == [""] * 3
