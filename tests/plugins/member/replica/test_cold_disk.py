"""However slow the disk is, no request holds up the loop for many of its reads."""

import pytest

from revstore.proto import rpc_pb2 as r
from revstore_member.replica.mode import Mode
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.reads.ranges import Totals
from revstore_member.state.mvcc.writes import pace
from revstore_member.state.requests import Tag
from tests.support.batches import DirectBatch
from tests.support.members.fake import FakeMember
from tests.support.metered import Meter
from tests.support.store import put, put_keys

KEYS = [b"k%05d" % number for number in range(1500)]
READ_S = 0.004
QUERIES = {
    "list": {},
    "page": {"limit": 500},
    "keys": {"keys_only": True},
    "count": {"count_only": True},
    "filter": {"min_mod": 99},
    "sort": {"order": 2, "target": 3, "limit": 5},
}


@pytest.fixture
def meter(monkeypatch, shell):
    return Meter(monkeypatch, shell.clock)


def filled(store, lease=0):
    """Write all keys twice; return the first revision. Small keyspaces are audited."""
    revision = put_keys(store, *KEYS)
    txn = store.begin()
    for key in KEYS:
        txn.put(key, b"new", lease)
    txn.commit()
    store.flushes.flush()
    store.get(KEYS[0], revision)
    return revision


def range_steps(store, query, rows):
    started = store.begin_range(query, rows.extend)
    yield
    if not isinstance(started, Totals):
        yield from started


def step_times(meter, steps):
    """Yield the duration of each step."""
    is_running = True
    while is_running:
        began = meter.clock.time
        is_running = next(steps, False) is not False
        yield meter.clock.time - began


@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize("name", QUERIES)
def test_first_read_after_a_start(meter, monkeypatch, name, is_old):
    """Every step is short, and the rows are the same as from a fast disk."""
    store = meter.open_store()
    revision = filled(store)
    query = RangeQuery(b"k", b"l", revision=revision * is_old, **QUERIES[name])
    # The rows of CURRENT have a page each, and the others share theirs.
    meter.row_s = lambda key: READ_S if key[:1] == b"k" else READ_S / 200
    rows = []
    assert max(step_times(meter, range_steps(store, query, rows))) < 40 * READ_S
    meter.row_s = lambda key: 0.0
    assert rows == store.range(query).kvs


@pytest.mark.parametrize("name", QUERIES)
def test_cached_reads_do_not_speed_up_a_cold_one(meter, name):
    """Only the chunk that first meets the disk is long."""
    store = meter.open_store()
    filled(store)
    cached = RangeQuery(b"k", KEYS[300])
    for _ in range(8):
        store.range(cached)
    meter.row_s = lambda key: READ_S * (key > KEYS[310])
    query, times = RangeQuery(KEYS[320], b"l", **QUERIES[name]), []
    for seconds in step_times(meter, range_steps(store, query, [])):
        times.append(seconds)
        if len(times) % 50 == 2:
            store.range(cached)
    assert max(times) < (pace.ROWS_MAX + 10) * READ_S
    assert sum(seconds > 40 * READ_S for seconds in times) == 1


def test_pace_recovers_and_a_slow_count_is_cached(meter):
    """The short chunks of a count are joined into whole blocks."""
    store = meter.open_store()
    filled(store)
    meter.row_s = lambda key: READ_S
    query = RangeQuery(b"k", b"l", count_only=True)
    assert store.range(query).count == len(KEYS)
    assert len(store.layers._counts._blocks) < 10
    meter.take()
    assert store.range(query).count == len(KEYS)
    assert meter.take().total() < 20
    meter.row_s = lambda key: 0.0
    assert len(list(range_steps(store, RangeQuery(b"k", b"l"), []))) < 10
    assert store.pace.rows > 100


WRITES = {
    "puts": [(Tag.PUT, r.PutRequest(key=key)) for key in KEYS],
    "creations": [(Tag.PUT, r.PutRequest(key=key + b"+")) for key in KEYS[::3]],
    "deletion": [(Tag.DELETE_RANGE, r.DeleteRangeRequest(key=b"k", range_end=b"l"))],
    "large lease": [(Tag.LEASE_REVOKE, r.LeaseRevokeRequest(ID=7))],
    "small lease": [(Tag.LEASE_REVOKE, r.LeaseRevokeRequest(ID=8))],
}


@pytest.mark.slow
@pytest.mark.parametrize("name", WRITES)
def test_writes_that_read_cold_rows(shell, meter, name):
    """Committed entries are applied a few at a time, and large ones in short steps."""
    replica = shell.serve(mode=Mode(uses_steps=True))
    for lease in (7, 8):
        shell.propose(Tag.LEASE_GRANT, r.LeaseGrantRequest(ID=lease, TTL=10**6))
    shell.settle()
    for key in KEYS[:400]:
        put(replica.store, b"l" + key, lease=8)
    filled(replica.store, lease=7)
    meter.row_s = lambda key: READ_S / 4 if key[:1] in b"kl" else 0.0
    results = [shell.propose(tag, request) for tag, request in WRITES[name]]

    def iterations():
        shell.sync()
        while not all(results) or replica.store.expanding:
            yield
            replica.pump()
            yield
            shell.run_iteration()

    assert max(step_times(meter, iterations())) < 0.3
    assert not any(isinstance(result, Exception) for [result] in results)


@pytest.mark.parametrize("is_batch", [False, True])
def test_many_gets_at_once(monkeypatch, is_batch):
    """Gets that arrive together are all answered, over several iterations."""
    member, keys = FakeMember(), KEYS[:200]
    meter = Meter(monkeypatch, member.clock)
    filled(member.store)
    meter.row_s = lambda key: READ_S
    member.held_reads = []
    requests = [r.RangeRequest(key=key) for key in keys]
    if is_batch:
        batch = DirectBatch(len(keys))
        messages = [request.SerializeToString() for request in requests]
        assert member.services["/etcdserverpb.KV/Range"].batch(batch, messages)
        calls = batch.calls
    else:
        calls = [member.begin("KV/Range", request) for request in requests]

    def iterations():
        member.release_reads()
        yield
        while member.turn():
            yield

    assert max(step_times(meter, iterations())) < 20 * READ_S
    responses = [r.RangeResponse.FromString(call.result()) for call in calls]
    assert [response.kvs[0].key for response in responses] == keys
