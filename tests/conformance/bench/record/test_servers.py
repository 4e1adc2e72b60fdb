"""A known load on a real revstore or etcd is recorded as the workload that produced it."""

import asyncio
import os
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest

import revstore
from revstore.cli.main import main
from revstore.client import connect
from revstore.client.raw import ALL
from revstore.common.ports import reserve_port
from revstore.errors import UsageError
from revstore.interfaces.channel import ChannelTls
from revstore.proto import rpc_pb2
from revstore_bench import remote
from revstore_bench.connection import Connection, LoadError
from revstore_bench.operations import Generator
from revstore_bench.record import glimpse, servers
from revstore_bench.record.estimate import estimate
from revstore_bench.record.glimpse import Glimpse
from revstore_bench.record.scrape import read_metrics
from revstore_bench.record.summary import summarize
from revstore_bench.record.survey import survey
from revstore_bench.servers import BenchCluster
from revstore_bench.spread import mean
from revstore_bench.subjects import parse_subject
from revstore_bench.workload import Workload
from tests.support.bench import LMDB
from tests.support.etcd import needs_etcd

pytestmark = pytest.mark.slow

KEYS, CALLS = 1200, 200
SIZES = {"keys": KEYS, "key_bytes": 40, "value_bytes": 1000, "key_order": "time"}
LOADS = [
    *({"mix": {"get": 100 - puts, "put": puts}} for puts in (0, 2, 50, 98, 100)),
    {"mix": {"range": 9, "put": 1}},
    {"mix": {"get": 88, "range": 2, "put": 10}},
    {"mix": {"get": 1, "put": 1}, "batch": 20},
    {"mix": {"insert": 1}, "batch": 5},
    {"mix": {"insert": 1, "delete": 1}},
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
    return Generator(Workload(**SIZES | fields))


def send(member, operations):
    with closing(remote.Clients(member.port, 1)) as clients:
        clients.run([remote.make_request(each) for each in operations])


def from_metrics(before, member):
    return summarize(estimate(before, read_metrics(member.url), Glimpse()))


@pytest.mark.sample("lmdb")
def test_metrics_alone_show_the_mix(member):
    """The mix, the sizes and the batches are those of the load."""
    earlier = generator(mix={"get": 1})
    for fields in LOADS:
        (load := generator(**fields)).follow(earlier)
        earlier, operations = load, load.take(CALLS)
        before = read_metrics(member.url)
        send(member, operations)
        found = from_metrics(before, member)
        calls = Counter(operation.kind for operation in operations)
        if "insert" in fields["mix"]:
            calls["insert"] = calls.pop("put")
        if "update" in fields["mix"]:
            calls["update"] = calls.pop("txn", 0) or calls["update"]
        for kind in {*calls, *found.mix}:
            share = 100 * calls[kind] / CALLS
            assert found.mix.get(kind, 0) == pytest.approx(share, abs=3), (kind, fields)
        assert 900 < found.value_bytes < 1150, fields
        assert found.batch == fields.get("batch", 1), fields
        assert found.keys > KEYS, fields
        assert any("No value was read" in note for note in found.notes)


@pytest.mark.sample("lmdb")
def test_ranges_alone_are_not_large_values(member):
    """Without writes, the store's size bounds the size of a value."""
    before = read_metrics(member.url)
    send(member, generator(mix={"range": 1}, rows=300).take(20))
    found = from_metrics(before, member)
    assert found.mix["range"] > 98
    assert 900 < found.value_bytes < 2500
    assert 270_000 < found.rows * found.value_bytes < 330_000


@pytest.mark.sample("lmdb-*-5")
@pytest.mark.parametrize(("key", "notified"), [(b"/", 5), (b"idle", 0)])
def test_events_are_not_reads(member, record, key, notified):
    """Watchers count only if they get events, and do not turn gets into ranges."""

    def events(messages):
        return sum(len(rpc_pb2.WatchResponse.FromString(m).events) for _, m in messages)

    def load():
        for kind in "put", "get":
            send(member, generator(mix={kind: 1}).take(20))
        missing = 20 * notified
        while missing:
            missing -= events(connection.messages())

    watch = rpc_pb2.WatchRequest(create_request={"key": key, "range_end": b"\0"})
    with Connection(member.port) as connection:
        for _ in range(5):
            connection.open(remote.WATCH, watch.SerializeToString())
            connection.flush()
            while not connection.messages():
                pass
        before = read_metrics(member.url)
        load()
        for found in from_metrics(before, member), record(member.url, load):
            assert (found.mix, found.watchers) == ({"get": 50, "put": 50}, notified)


@pytest.mark.sample("lmdb")
def test_calls_that_change_nothing_are_not_writes(member, record):
    """A transaction that only reads is a get. Neither it nor a recording writes."""

    def load():
        read = rpc_pb2.TxnRequest(success=[{"request_range": {"key": b"first"}}])
        for _ in range(20):
            member.request(remote.TXN, read)
        with pytest.raises(LoadError, match="lease not found"):
            member.request(remote.PUT, rpc_pb2.PutRequest(key=b"k", lease=404))

    revision = member.status().header.revision
    before = read_metrics(member.url)
    load()
    assert from_metrics(before, member).mix == {"get": 100}
    assert record(member.url, load).mix == {"get": 100}
    assert member.status().header.revision == revision


@pytest.mark.long
def test_writes_to_another_member_count(subject, record, tmp_path):
    """A follower that receives only reads still applies the cluster's writes."""
    with closing(BenchCluster(subject, tmp_path, members=2)) as cluster:
        leader = cluster.leader()
        (follower,) = set(cluster.members) - {leader}
        follower.wait_until_applied(leader.status().raftIndex)

        def load():
            send(leader, generator(mix={"insert": 1}).take(20))
            send(follower, generator(mix={"get": 1}).take(20))

        assert record(follower.url, load).mix == {"insert": 50, "get": 50}


@needs_etcd
@pytest.mark.long
def test_a_client_sees_the_values_and_writes_of_etcd(record, tmp_path, monkeypatch):
    """A watch and a few ranges show sizes, compression, batches, leases and hot keys."""
    monkeypatch.setattr(glimpse, "EVENTS_MAX", 1200)
    workload = Workload(
        mix={"get": 60, "put": 30, "insert": 5, "delete": 5},
        keys=KEYS,
        value_bytes={"200": 1, "2000": 1},
        compresses_to=0.25,
        batch=2,
        leases=1,
        leased=0.5,
        choice="hotspot",
        hot_keys=0.1,
        hot_calls=0.9,
    )
    load = Generator(workload)
    take_glimpse = servers.take_glimpse

    async def glimpse_under_load(*arguments):
        def write():
            while not is_done:
                send(member, load.take(50))

        is_done = False
        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            try:
                return await take_glimpse(*arguments)
            finally:
                is_done = True
                writer.result()

    monkeypatch.setattr(servers, "take_glimpse", glimpse_under_load)
    flags = ["--unsafe-no-fsync"]
    with closing(BenchCluster(parse_subject("etcd"), tmp_path, flags=flags)) as cluster:
        (member,) = cluster.members
        member.request(remote.GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=3600))
        send(member, map(load.write, load.fill()))
        found = record(
            member.url, lambda: send(member, load.take(500)), "--seconds", "600"
        )
    for kind, share in workload.mix.items():
        assert found.mix[kind] == pytest.approx(share, abs=7), kind
    for size, weight in workload.value_bytes.items():
        assert found.value_bytes[size] == pytest.approx(50 * weight, abs=20)
    assert found.compresses_to == pytest.approx(0.25, abs=0.05)
    assert mean(found.batch) == pytest.approx(2, abs=0.1)
    assert found.leased == pytest.approx(0.5, abs=0.2)
    assert found.choice != "uniform"


@pytest.mark.sample("lmdb")
def test_tls_and_logins(subject, record, tmp_path, capsys, monkeypatch):
    """Each user gets what it may see, and a metrics port needs no credentials."""
    metrics_url = f"http://127.0.0.1:{reserve_port()}"
    flags = [f"--listen-metrics-urls={metrics_url}", "--bcrypt-cost=4"]
    with closing(BenchCluster(subject, tmp_path, tls=True, flags=flags)) as cluster:
        url, tls = cluster.members[0].url, ChannelTls(trusted_ca_file=cluster.ca_file)
        with revstore.connect(url, tls=tls) as client:
            client.put("secret-key/stored", os.urandom(3000))
            for name in "root", "reader":
                client.auth.add_user(name, "word")
                client.auth.add_role(name)
                client.auth.grant_role(name, name)
            client.auth.grant_permission("reader", "read", prefix="secret-key/")
            client.auth.enable()
        with revstore.connect(url, tls=tls, user="root", password="word") as root:

            def notes(url, *flags, **options):
                put = partial(root.put, "secret-key/", "secret")
                found = record(url, put, *flags, **options)
                assert found.uses("put", "insert")
                assert "secret" not in (tmp_path / "out.toml").read_text()
                return " ".join(found.notes)

            trust = f"--cacert={cluster.ca_file}"
            assert "No value was read" in notes(f"{metrics_url}/metrics", connect_s=0.1)
            assert "No value was read" in notes(url, trust)
            assert "may not read" in notes(url, trust, "--user=reader:word")
            is_estimate = "estimated" in notes(url, trust, "--user=root:word")
            assert is_estimate == (subject.backend == "etcd")
        out = f"--out={tmp_path}/failed.toml"
        assert main(["bench", "record", url, out, trust, "--user=root:wrong"]) == 1
        monkeypatch.setattr(servers, "CONNECT_TIMEOUT_S", 0.1)
        assert main(["bench", "record", url, out]) == 2
        assert "listen-metrics-urls" in capsys.readouterr().err


@pytest.mark.sample("lmdb")
def test_survey_weighs_pairs_by_their_number(member):
    """A few large values under a prefix of their own do not pass for the usual ones."""
    member.put_all((b"\xff\xff" + b"a" * n for n in range(10)), bytes(50_000))

    async def parts():
        async with connect(member.url) as client:
            return await survey(client, [ALL])

    found = asyncio.run(parts())
    keys = KEYS + 11
    assert sum(part.keys for part in found) == keys
    size = sum(part.keys * len(part.first.value) for part in found)
    assert size == pytest.approx(KEYS * 1000 + 10 * 50_000, rel=0.01)


def test_large_responses_are_not_parsed(record, tmp_path):
    """A large range and a streamed one count with about their rows."""
    with closing(BenchCluster(LMDB, tmp_path)) as cluster:
        (member,) = cluster.members
        member.put_all((b"/%020d" % n for n in range(300)), bytes(10_000))
        everything = rpc_pb2.RangeRequest(key=b"/", range_end=b"0")

        def load():
            member.request(remote.RANGE, rpc_pb2.RangeRequest(key=b"/%020d" % 0))
            for path in remote.RANGE, f"{remote.RANGE}Stream":
                member.request(path, everything)

        found = record(member.url, load)
    assert found.mix == {"get": 33.3, "range": 66.7}
    assert found.rows == pytest.approx(300, abs=3)


@pytest.mark.sample("lmdb")
def test_nothing_to_estimate(member):
    """An idle member, a restart and a negative duration are errors."""
    before = read_metrics(member.url)
    with pytest.raises(UsageError, match="record for longer"):
        from_metrics(before, member)
    member.restart()
    with pytest.raises(UsageError, match="restarted"):
        from_metrics(before, member)
    assert main(["bench", "advise", "--record", member.url, "--seconds=-1"]) == 2
