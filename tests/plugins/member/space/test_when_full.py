"""``--when-full=compact`` makes room from the oldest history, and from nothing else."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore import errors
from revstore.proto import rpc_pb2
from revstore_member.replica.cluster.announcement import announce
from revstore_member.replica.space.discard_plan import Fullness, Verdict, make_plan
from tests.support.members.virtual_cluster import VirtualCluster

QUOTA = 2 << 20
VALUE_BYTES = 50_000
VALUES_PER_QUOTA = QUOTA // VALUE_BYTES


@pytest.fixture
def start(tmp_path):
    """Return a function that starts one member for each set of settings."""
    clusters = []

    def start(*members):
        backends = {
            n: m.get("backend", "lmdb") for n, m in zip("abc", members, strict=False)
        }
        cluster = VirtualCluster(tmp_path, len(members), backends, quota_bytes=QUOTA)
        clusters.append(cluster)
        for member, settings in zip(cluster.up, members, strict=True):
            member.close()
            member.start(**{"when_full": "compact"} | settings)
        cluster.elect("a")
        for member in cluster.up:
            announce(member.replica, lambda: None)
        cluster.advance(0.2)
        return cluster

    yield start
    for cluster in clusters:
        cluster.close()


def begin_put(member, key, size=VALUE_BYTES):
    value = Random(member.replica.store.revision).randbytes(size)
    return member.call("KV/Put", rpc_pb2.PutRequest(key=key, value=value))


def put(member, key, size=VALUE_BYTES):
    """Return whether the write succeeds. Only a lack of space may fail it."""
    outcome = member.cluster.wait(begin_put(member, key, size))
    assert isinstance(outcome, bytes) or outcome == errors.NO_SPACE
    return isinstance(outcome, bytes)


def overwrite(member, quotas=3):
    return all(put(member, b"busy") for _ in range(quotas * VALUES_PER_QUOTA))


@given(
    room=st.integers(-200, 1000),
    gain=st.integers(0, 1000),
    need=st.integers(0, 100),
    defers_deletes=st.booleans(),
    dead=st.integers(0, 100),
)
def test_plan_discards_only_what_makes_room(room, gain, need, defers_deletes, dead):
    """It never gives up a write that fits, or could fit with room to spare."""
    plan = make_plan(Fullness(room, gain, 1000, need, defers_deletes, dead))
    slack = room + dead + gain
    if plan.verdict is Verdict.DISCARD:
        assert 0 < plan.history_share <= 1
        after = room + dead + plan.history_share * gain
        assert need < after <= max(0.3 * slack, need + 10) + 1e-6
    elif plan.verdict is Verdict.MERGE:
        assert dead > 0
        assert room + dead > need
    elif plan.verdict is Verdict.KEEP:
        assert room >= need
    else:
        assert room < need
        assert slack < need + 10


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
@pytest.mark.parametrize("live_share", [0, 0.7])
def test_overwrites_go_on(start, backend, live_share):
    """Whatever the values' sizes, most of the history that fits is always kept."""
    member = start({"backend": backend})["a"]
    store = member.replica.store
    keys = [b"live/%d" % n for n in range(int(live_share * VALUES_PER_QUOTA))]
    assert all(put(member, key) for key in keys)
    live = [store.get(key) for key in keys]
    random, sizes = Random(1), {}
    slack = QUOTA - len(keys) * VALUE_BYTES
    while sum(sizes.values()) < 3 * QUOTA:
        size = random.choice([10, 1000, VALUE_BYTES])
        assert put(member, b"busy", size)
        sizes[store.revision] = size
        kept = sum(size for at, size in sizes.items() if at >= store.compact_revision)
        assert store.compact_revision < 0 or 0.5 * slack < kept < slack + QUOTA / 10
    assert store.compact_revision > 0
    assert [store.get(key) for key in keys] == live


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_live_data_is_refused_and_keeps_its_history(start, backend):
    """Once keys are deleted, the history makes room without any command."""
    cluster = start({"backend": backend})
    member = cluster["a"]
    assert all(put(member, b"small", 100) for _ in range(10))
    assert not all(put(member, b"k%d" % n) for n in range(2 * VALUES_PER_QUOTA))
    cluster.advance(5.0)
    assert member.replica.store.compact_revision < 0
    member.request(
        "KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")
    )
    cluster.until(lambda: put(member, b"again"))


def test_invalid_write_discards_nothing(start):
    """There would be room for it without the history."""
    member = start({"max_request_bytes": QUOTA // 2})["a"]
    assert all(put(member, b"busy") for _ in range(VALUES_PER_QUOTA // 2))
    call = begin_put(member, b"large", QUOTA * 2 // 3)
    assert member.cluster.wait(call) == errors.REQUEST_TOO_LARGE
    assert member.replica.store.compact_revision < 0


@pytest.mark.slow
@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize("when_full", ["refuse", "compact"])
def test_every_member_must_agree(start, when_full, is_down):
    """A member's setting also counts while it is down."""
    cluster = start({}, {}, {"when_full": when_full})
    if is_down:
        cluster["c"].close()
    agrees = when_full == "compact"
    assert overwrite(cluster["a"], 2) == agrees
    assert (cluster["a"].replica.store.compact_revision > 0) == agrees


@pytest.mark.slow
@pytest.mark.parametrize(
    ("backend", "excess_max"),
    # RocksDB's size jumps both ways while its own thread writes a memtable out.
    [("lmdb", 2 * VALUE_BYTES), ("rocksdb", QUOTA // 2)],
)
def test_follower_makes_room_and_holds_the_leader_back(start, backend, excess_max):
    """The leader has no quota. A follower that dies holds nothing back."""
    unlimited = {"quota_bytes": 0}
    cluster = start(unlimited, {"backend": backend}, unlimited)
    leader, follower = cluster["a"], cluster["b"]
    assert overwrite(leader)
    assert follower.replica.space.used_bytes() < QUOTA + excess_max
    follower.run_thread_work = lambda: None  # Now it can free nothing.
    for _ in range(VALUES_PER_QUOTA):
        call = begin_put(leader, b"busy")
        cluster.advance(0.2)
        if call.outcome is None:
            break
    assert call.outcome is None
    assert follower.replica.space.used_bytes() < QUOTA + excess_max
    follower.paused = True
    assert isinstance(cluster.wait(call), bytes)
    del follower.run_thread_work


def test_waiting_writes_fail_when_the_member_stops(start):
    """They were never proposed."""
    member = start({})["a"]
    assert all(put(member, b"busy") for _ in range(VALUES_PER_QUOTA // 2))
    call = begin_put(member, b"large", QUOTA * 2 // 3)
    assert call.outcome is None
    assert member.replica.busy()
    member.replica.stop()
    assert call.outcome == errors.STOPPED


def warnings(caplog):
    return [each.getMessage() for each in caplog.records if "has used" in each.msg]


@pytest.mark.slow
def test_one_warning_for_each_level(start, caplog):
    """A sawtooth does not repeat them. The time left is that of the steady rate."""
    cluster = start({"when_full": "refuse"})
    member = cluster["a"]
    for _ in range(3):
        while member.replica.space.used_bytes() < 0.96 * QUOTA:
            assert put(member, b"busy", QUOTA // 50)
            cluster.advance(0.9)
        request = rpc_pb2.CompactionRequest(revision=member.replica.store.revision)
        member.request("KV/Compact", request)
        cluster.advance(3.0)
    first, _, last = warnings(caplog)
    assert "has used 70% of its quota, and 97% of its data is history" in first
    assert "it is full in 15s" in first
    assert "revstore ctl compaction" in first
    assert "--when-full=compact" in first
    assert "has used 96%" in last


@pytest.mark.slow
def test_warnings_with_the_setting(start, caplog):
    """History that makes way is no reason for one, but live data is."""
    member = start({})["a"]
    assert overwrite(member, 2)
    assert not warnings(caplog)
    assert all(put(member, b"k%d" % n) for n in range(VALUES_PER_QUOTA * 8 // 10))
    (warning,) = warnings(caplog)
    assert "delete keys, or raise --quota-backend-bytes" in warning


@pytest.mark.slow
def test_warning_names_the_members_without_the_setting(start, caplog):
    """Otherwise the operator would not see why history is kept."""
    assert not overwrite(start({}, {"when_full": "refuse"})["a"])
    assert any("it is missing on 'b'" in each for each in warnings(caplog))
