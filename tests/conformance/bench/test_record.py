"""A known load on a real server is recorded as the workload that produced it."""

from collections import Counter
from contextlib import closing

import pytest

from revstore.cli.main import main
from revstore.errors import UsageError
from revstore.proto import rpc_pb2
from revstore_bench import record, remote
from revstore_bench.connection import Connection, LoadError
from revstore_bench.operations import Generator
from revstore_bench.record import estimate, read_metrics
from revstore_bench.servers import BenchCluster, free_port
from revstore_bench.subjects import parse_subject
from revstore_bench.workload import Workload
from tests.support.etcd import needs_etcd

pytestmark = pytest.mark.slow

KEYS, CALLS = 1200, 200
SIZES = {"keys": KEYS, "key_bytes": 40, "value_bytes": 1000, "key_order": "time"}
LOADS = [
    *({"mix": {"get": 100 - puts, "put": puts}} for puts in (0, 2, 50, 98, 100)),
    {"mix": {"range": 9, "put": 1}, "rows": 10},
    {"mix": {"get": 1, "put": 1}, "batch": 20},
    {"mix": {"insert": 1}, "batch": 5},
    {"mix": {"insert": 1, "take": 1}},
    {"mix": {"put": 1, "update": 1}},
    {"mix": {"put": 1, "renew": 3}, "leases": 1},
]


@pytest.fixture(params=["lmdb", pytest.param("etcd", marks=needs_etcd)])
def subject(request):
    return parse_subject(request.param)


@pytest.fixture
def member(subject, tmp_path):
    with closing(BenchCluster(subject, tmp_path)) as cluster:
        (member,) = cluster.members
        member.put_all(map(generator(mix={"get": 1}).key, range(KEYS)), bytes(1000))
        member.request(remote.GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=3600))
        yield member


def generator(**fields):
    return Generator(Workload(**SIZES, **fields))


def send(member, operations, rows=1):
    with closing(remote.Clients(member.port, 1)) as clients:
        clients.run([remote.make_request(each) for each in operations])


@pytest.mark.sample("lmdb")
def test_workloads_are_recognized(member):
    """The mix, the sizes and the batches are those of the load."""
    earlier = generator(mix={"get": 1})
    for fields in LOADS:
        (load := generator(**fields)).follow(earlier)
        earlier, operations = load, load.take(CALLS)
        before = read_metrics(member.url)
        send(member, operations, fields.get("rows", 1))
        found = estimate(before, read_metrics(member.url))
        calls = Counter(operation.kind for operation in operations)
        if "insert" in fields["mix"]:
            calls["insert"] = calls.pop("put")
        assert found.mix == {k: 100 * n / CALLS for k, n in calls.items()}, fields
        assert 900 < found.value_bytes < 1150, fields
        assert found.rows == fields.get("rows", 1), fields
        assert found.range_keys == 2 * fields.get("rows", 0), fields
        assert found.batch == fields.get("batch", 1), fields
        assert found.keys > KEYS, fields


def test_ranges_alone_are_not_large_values(member):
    """Without writes, the store's size bounds the size of a value."""
    before = read_metrics(member.url)
    send(member, generator(mix={"range": 1}).take(20), rows=100)
    found = estimate(before, read_metrics(member.url))
    assert found.mix == {"range": 100}
    assert 900 < found.value_bytes < 2500
    assert 90_000 < found.rows * found.value_bytes < 110_000


@pytest.mark.sample("lmdb-*")
@pytest.mark.parametrize(("key", "notified"), [(b"/", 5), (b"idle", 0)])
def test_events_are_not_reads(member, key, notified):
    """Watchers count only if they get events, and do not turn gets into ranges."""

    def events(messages):
        return sum(len(rpc_pb2.WatchResponse.FromString(m).events) for _, m in messages)

    watch = rpc_pb2.WatchRequest(create_request={"key": key, "range_end": b"\0"})
    with Connection(member.port) as connection:
        for _ in range(5):
            connection.open(remote.WATCH, watch.SerializeToString())
            connection.flush()
            while not connection.messages():
                pass
        before = read_metrics(member.url)
        for kind in "put", "get":
            send(member, generator(mix={kind: 1}).take(20))
        missing = 20 * notified
        while missing:
            missing -= events(connection.messages())
        found = estimate(before, read_metrics(member.url))
    assert (found.mix, found.watchers) == ({"get": 50, "put": 50}, notified)


def test_calls_that_change_nothing_are_not_writes(member):
    """A transaction that only reads is a get, and a refused put is left out."""
    before = read_metrics(member.url)
    read = rpc_pb2.TxnRequest(success=[{"request_range": {"key": b"first"}}])
    for _ in range(20):
        member.request(remote.TXN, read)
    with pytest.raises(LoadError, match="lease not found"):
        member.request(remote.PUT, rpc_pb2.PutRequest(key=b"k", lease=404))
    assert estimate(before, read_metrics(member.url)).mix == {"get": 100}


@pytest.mark.sample("lmdb")
def test_writes_to_another_member_count(subject, tmp_path):
    """A follower that receives only reads still applies the cluster's writes."""
    with closing(BenchCluster(subject, tmp_path, members=2)) as cluster:
        leader = cluster.leader()
        (follower,) = set(cluster.members) - {leader}
        follower.wait_until_applied(leader.status().raftIndex)
        before = read_metrics(follower.url)
        send(leader, generator(mix={"insert": 1}).take(20))
        send(follower, generator(mix={"get": 1}).take(20))
        found = estimate(before, read_metrics(follower.url))
    assert found.mix == {"insert": 50, "get": 50}


def test_a_metrics_port_is_enough(subject, tmp_path, monkeypatch):
    """A member with TLS is recorded on its metrics port, as the error advises."""
    url = f"http://127.0.0.1:{free_port()}"
    flags = [f"--listen-metrics-urls={url}"]
    with closing(BenchCluster(subject, tmp_path, tls=True, flags=flags)) as cluster:
        (member,) = cluster.members
        with pytest.raises(UsageError, match="listen-metrics-urls"):
            read_metrics(member.url)
        with monkeypatch.context() as patch:
            patch.setattr(record.time, "sleep", lambda _: member.accepts_put())
            assert record.record(f"{url}/metrics", 1).mix == {"put": 100}


def test_nothing_to_estimate(member):
    """An idle member, a restart and a negative duration are errors."""
    before = read_metrics(member.url)
    with pytest.raises(UsageError, match="record for longer"):
        estimate(before, read_metrics(member.url))
    member.restart()
    with pytest.raises(UsageError, match="restarted"):
        estimate(before, read_metrics(member.url))
    assert main(["bench", "advise", "--record", member.url, "--seconds=-1"]) == 2
