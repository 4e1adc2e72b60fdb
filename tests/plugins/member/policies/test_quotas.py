"""Quotas for prefixes, on members with virtual clocks."""

from functools import partial
from random import Random

import pytest

from revstore.interfaces.policy import PrefixSize
from revstore.proto import rpc_pb2
from revstore_member.replica.assembly import QUOTA_ROLES
from revstore_member.replica.mode import MANUAL, Mode
from revstore_member.replica.policies import meter, policy_queue
from revstore_member.replica.policies.quota_roles import (
    QuotaRole,
    effective_quotas,
    quota_roles,
)
from revstore_member.state.mvcc.writes import write
from revstore_member.state.requests import Tag
from tests.plugins.member.policies.members import (
    NEVER,
    is_refusal,
    put_request,
    quota_role,
    random_write,
    true_size,
)
from tests.support.members.virtual_cluster import VirtualCluster
from tests.support.requests.ops import delete, nested, put, txn


@pytest.mark.parametrize("prefix", [b"/a/", b"%2F", b"\xff\0 \n", "é=1/".encode()])
def test_role_stores_any_prefix(prefix):
    """Of two quotas of one kind, the lower holds."""
    quota = QuotaRole.of(prefix, "bytes", 10**12)
    assert quota.role.startswith(QUOTA_ROLES)
    assert quota_roles(["root", quota.role, quota.role.replace("=", "=-")]) == [quota]
    lower = QuotaRole.of(prefix, "bytes", 9)
    assert effective_quotas([quota.role, lower.role]) == {prefix: {"bytes": 9}}


def test_full_prefix_takes_what_does_not_grow_it(start):
    """Overwrites, moves and deletions pass."""
    member = start()
    member.set_quota(b"p/", bytes=20, keys=2)
    assert member.takes(b"p/a", b"1234567")
    assert not member.takes(b"p/b", b"12345678")
    assert member.takes(b"p/b", b"1234567")
    assert not member.takes(b"p/b", b"12345678")
    assert member.takes(b"p/b", b"7654321")
    assert member.takes(b"p/b", ignore_value=True)
    assert member.takes(b"q", bytes(1000))
    assert member.takes_txn(delete(b"p/b"), put(b"p/c", b"1234567"))
    assert member.takes(b"p/c", b"")
    (error,) = member.finish(member.begin_put(b"p/d"))
    assert '"p/" would hold 3 keys, and its quota is 2' in error.message
    assert member.takes_deletion(b"p/", b"p0")
    assert member.takes(b"p/d", bytes(17))


def test_prefix_above_a_lowered_quota_can_only_shrink(start):
    """Lifting the quota takes effect at once."""
    member = start()
    assert member.takes_txn(put(b"p/a", bytes(100)), put(b"p/b", bytes(100)))
    member.set_quota(b"p/", bytes=10, keys=0)
    assert not member.takes(b"p/a", bytes(101))
    assert not member.takes_txn(delete(b"p/a"), put(b"p/c"))
    assert member.takes(b"p/a", bytes(100))
    assert member.takes(b"p/a", bytes(50))
    assert member.takes_deletion(b"p/a")
    for role in member.replica.auth.roles:
        member.ok("Auth/RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role=role))
    assert member.takes(b"p/c", bytes(1000))


def test_transaction_counts_by_its_larger_branch(start):
    """Nested puts count too."""
    member = start()
    member.set_quota(b"p/", keys=2)
    three = [put(b"p/1"), put(b"p/2"), put(b"p/3")]
    assert not member.takes_txn(failure=three)
    assert not member.takes_txn(three[0], nested(failure=[nested(*three[1:])]))
    assert member.takes_txn(*three[:2], failure=three[1:])
    # Neither deletion runs, so neither makes room.
    assert not member.takes_txn(delete(b"p/1"), failure=three[2:], compare=NEVER)
    assert not member.takes_txn(nested(delete(b"p/1"), compare=NEVER), three[2])


def test_nested_prefixes_both_hold(start):
    """A key counts against each prefix that it has."""
    member = start()
    member.set_quota(b"p/", keys=3)
    member.set_quota(b"p/q/", keys=1)
    keys = [b"p/q/1", b"p/q/2", b"p/1", b"p/2", b"p/3", b"p"]
    assert list(map(member.takes, keys)) == [True, False, True, True, False, True]
    assert member.takes_txn(delete(b"p/q/1"), put(b"p/3"))
    assert not member.takes(b"p/q/1")


def test_expiry_makes_room(start):
    """No policy sees it, but the meter does."""
    member = start()
    member.set_quota(b"p/", keys=1)
    member.grant(1, ttl_s=2)
    assert member.takes(b"p/a", lease=1)
    assert not member.takes(b"p/b")
    member.advance(4)
    assert member.takes(b"p/b")


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("mode", [MANUAL, Mode(uses_steps=True)], ids=["once", "steps"])
@pytest.mark.slow
def test_one_member_never_overshoots_and_counts_exactly(start, mode, seed, monkeypatch):
    """Writes overlap with each other, with flushes and with compactions."""
    monkeypatch.setattr(meter, "STEP_EVENTS", 3)
    monkeypatch.setattr(meter, "LOOKUPS_MAX", seed)
    monkeypatch.setattr(write, "PREV_BYTES_MAX", 50)
    random = Random(seed)
    member = start(mode=mode, flush_events=20)
    replica = member.replica
    quotas = {b"p/": PrefixSize(12, 700), b"p/q/": PrefixSize(5, 400)}
    for prefix, quota in quotas.items():
        member.set_quota(prefix, keys=quota.keys, bytes=quota.bytes)
    sizes = []
    replica.events.entries_applied.add(
        lambda: sizes.extend((q, true_size(replica, p)) for p, q in quotas.items())
    )
    calls = []
    for _ in range(60):
        calls += [
            member.begin(*random_write(random)) for _ in range(random.randrange(9))
        ]
        member.run_due()
        member.run_policies()
        if random.random() < 0.2:
            compaction = rpc_pb2.CompactionRequest(revision=replica.store.revision)
            calls.append(member.begin("KV/Compact", compaction))
        random.choice([member.sync, member.settle, replica.pump])()
    outcomes = member.finish(*calls)
    member.settle()
    assert 10 < sum(map(is_refusal, outcomes)) < len(outcomes) - 50
    assert all(s.keys <= q.keys and s.bytes <= q.bytes for q, s in sizes)
    assert replica.policies.meter.totals == {p: true_size(replica, p) for p in quotas}


def fill(member, prefix, count):
    for first in range(0, count, 100):
        puts = [put(b"%s%06d" % (prefix, n), b"v") for n in range(first, first + 100)]
        member.propose(Tag.TXN, txn(*puts))
    member.settle()


@pytest.mark.slow
def test_count_goes_on_beside_writes(start):
    """Only writes that grow the uncounted prefix wait, and the result is exact."""
    member = start(backend="lmdb")
    fill(member, b"p/", 5000)
    member.set_quota(b"p/", keys=5000)
    member.set_quota(b"small/", keys=1)
    member.close()
    member = start(backend="lmdb")
    counter = member.replica.policies.meter
    assert counter.totals[b"p/"] == PrefixSize(5000, 45_000)

    count_page = counter._count_page
    counter._chore.step = lambda: False
    counter.reset()
    count_page()
    count_page()
    assert list(counter.totals) == [b"small/"]
    waiting = member.begin_put(b"p/new")
    assert member.takes(b"small/a")
    assert member.takes(b"p/000001", b"w")
    random = Random(1)
    while b"p/" not in counter.totals:
        assert waiting.outcome is None
        keys = [b"p/%06d" % n for n in random.sample(range(5000), 40)]
        changes = [*map(delete, keys[:20]), *(put(key, b"xyz") for key in keys[20:])]
        member.wait(member.propose(Tag.TXN, txn(*changes)))
        count_page()
    assert counter.totals[b"p/"] == true_size(member.replica, b"p/")
    assert isinstance(*member.finish(waiting), bytes)


def test_write_does_not_wait_for_a_count_forever(start):
    """The refusal says to try again."""
    member = start()
    member.set_quota(b"p/", keys=10)
    member.replica.policies.meter._chore.step = lambda: False
    member.replica.policies.meter.reset()
    (error,) = member.finish(member.begin_put(b"p/a"))
    assert error.message.endswith(policy_queue.COUNTING)


@pytest.mark.slow
def test_write_right_after_a_large_deletion_finds_the_room(start):
    """The deletion is acknowledged long before its events exist."""
    member = start(backend="lmdb")
    fill(member, b"p/", 6000)
    member.set_quota(b"p/", keys=6000)
    member.advance(6)
    deletion = rpc_pb2.DeleteRangeRequest(key=b"p/", range_end=b"p0")
    results = member.propose(Tag.DELETE_RANGE, deletion)
    while not results:
        member.sync()
        member.run_iteration()
    call = member.begin_put(b"p/new")
    queue = member.replica.policies.queues[-1]
    while queue._idle_ticks is None:
        member.run_iteration()
    assert member.replica.policies.meter.revision < member.replica.store.revision
    assert isinstance(*member.finish(call), bytes)
    member.settle()
    assert member.replica.policies.meter.totals == {b"p/": PrefixSize(1, 5)}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_huge_deletion_holds_up_no_other_prefix(start, seed, monkeypatch):
    """Its events are long in coming, while the window of other writes fills up."""
    monkeypatch.setattr(policy_queue, "WINDOW_PUTS", 5)
    random = Random(seed)
    member = start(backend="lmdb")
    replica = member.replica
    prefixes = (b"big/", b"big/000", b"later/", b"p/", b"p/q/")
    fill(member, b"big/", 3000)
    fill(member, b"later/", 3000)
    for prefix in prefixes:
        member.set_quota(prefix, keys=10_000)
    member.advance(6)
    expansion = replica.applier._expansion
    expand, expansion.step = expansion.step, lambda: False
    for prefix in (b"big/", b"later/"):
        assert member.takes_deletion(prefix + b"000100", prefix + b"002900")
        for number in range(20):
            assert member.takes(b"p/%d" % number, bytes(random.randrange(99)))
            assert member.takes(prefix + b"%06d" % random.randrange(3000), b"new")
            member.finish(member.begin(*random_write(random)))
    assert len(replica.store.layers.tombstones) == 2
    expansion.step = expand
    expansion.start()
    assert member.takes(b"p/last")
    member.advance(1)
    assert not replica.store.expanding
    assert replica.policies.meter.totals == {p: true_size(replica, p) for p in prefixes}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "quota", "value_bytes", "window"),
    [("keys", 1200, 0, 1000), ("bytes", 3 << 20, 100_000, 2 << 20)],
)
def test_members_overshoot_by_at_most_a_window_each(
    tmp_path, kind, quota, value_bytes, window
):
    """The worst case: no member sees another's writes before it has decided on all."""
    with VirtualCluster(tmp_path) as cluster:
        leader = cluster.elect("a")
        leader.request("Auth/RoleAdd", quota_role(b"p/", kind, quota))
        cluster.settle()
        cost = value_bytes + 8 if value_bytes else 1
        calls = []
        held = []

        def hold(replica, *args, **keywords):
            held.append(partial(replica.proposer.propose, *args, **keywords))

        def release():
            while held:
                held.pop(0)()
            return all(call.outcome is not None for call in calls)

        for member in cluster.up:
            member.replica.propose = partial(hold, member.replica)
            for n in range(quota // cost + 10):
                key = b"p/%s%05d" % (member.name.encode(), n)
                calls.append(
                    member.call("KV/Put", put_request(key, bytes(value_bytes)))
                )
        for _ in range(10):
            cluster.settle()
        cluster.until(release)
        used = getattr(true_size(leader.replica, b"p/"), kind)
        assert quota < 3 * (window - cost) <= used <= quota + 2 * window
        assert is_refusal(cluster.wait(leader.call("KV/Put", put_request(b"p/more"))))


@pytest.mark.slow
def test_lagging_member_decides_by_what_was_acknowledged(tmp_path):
    """It learns of the quota's keys from a snapshot, and of their end from the log."""
    purging = {"snapshot_count": 5, "catchup_entries": 0, "backend": "lmdb"}
    with VirtualCluster(tmp_path, **purging) as cluster:
        leader, follower = cluster.elect("a"), cluster["c"]
        leader.request("Auth/RoleAdd", quota_role(b"old/", "keys", 1))
        cluster.partition("c")
        leader.request("Auth/RoleAdd", quota_role(b"p/", "keys", 30))
        for key in [b"old/a", *(b"p/%d" % n for n in range(30))]:
            leader.write(key, bytes(100_000))
        cluster.advance(6)
        layers = follower.replica.store.layers
        cluster.heal()
        cluster.until(lambda: follower.replica.applied == leader.replica.applied)
        assert follower.replica.store.layers is not layers
        for key in (b"old/b", b"p/new"):
            assert is_refusal(cluster.wait(follower.call("KV/Put", put_request(key))))

        cluster.drop_raft_messages_to("c")
        leader.request("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"p/0"))
        call = follower.call("KV/Put", put_request(b"p/new"))
        cluster.settle()
        cluster.stop_dropping()
        assert isinstance(cluster.wait(call), bytes)
