"""Each field of a workload changes the calls, and what every kind of store holds."""

from __future__ import annotations

import lzma
import zlib
from collections import Counter
from contextlib import closing
from random import Random

import pytest
from msgspec.structs import replace

from revstore.errors import UsageError
from revstore.proto import rpc_pb2
from revstore_bench import measure, remote
from revstore_bench.engines import open_engine, unsupported
from revstore_bench.measure import Task
from revstore_bench.operations import SEED, Generator, overwrites
from revstore_bench.popularity import make_ranks
from revstore_bench.servers import BenchCluster
from revstore_bench.subjects import parse_subject
from revstore_bench.workload import (
    LEASE_OPERATIONS,
    OPERATIONS,
    SWEEP,
    WRITES,
    Workload,
    builtin_workloads,
    find_workload,
    parse_workload,
    to_toml,
)

EVERYTHING = Workload(
    mix=dict.fromkeys(OPERATIONS, 1),
    keys=200,
    key_bytes={"16-20": 1, "90": 1},
    value_bytes={"0-50": 9, "3000": 1},
    batch={"1-4": 1},
    reads={"1-3": 1},
    rows={"1-20": 1},
    range_keys=30,
    misses=0.3,
    leases=5,
    leased=0.5,
    clients=4,
)
WITHOUT_LEASES = replace(
    EVERYTHING,
    mix={kind: 1 for kind in OPERATIONS if kind not in LEASE_OPERATIONS},
    leased=0,
)


def take(count, kind, **fields):
    return Generator(Workload(mix={kind: 1}, **fields)).take(count)


def share(flags):
    flags = list(flags)
    return pytest.approx(sum(flags) / len(flags), abs=0.03)


def test_values_never_repeat():
    """Not within the fill, the ageing or the rounds, and not between them."""
    load = Workload(mix={"put": 1}, keys=500, value_bytes=8, compresses_to=0)
    batches = list(Generator(load).fill())
    batches += [put.pairs for put in Generator(overwrites(load), SEED + 2).take(10)]
    batches += [put.pairs for put in Generator(load).take(500)]
    values = [value for batch in batches for _, value in batch]
    assert len(set(values)) == len(values)
    assert not load.is_repeatable


@pytest.mark.parametrize("stated", [0.1, 0.5, 1])
def test_values_compress_as_stated(stated):
    """A compressor with a long memory gains no more than one with a short one."""
    puts = take(200, "put", value_bytes=1000, compresses_to=stated)
    data = b"".join(put.pairs[0][1] for put in puts)
    for packed in (zlib.compress(data), lzma.compress(data, preset=0)):
        assert len(packed) / len(data) == pytest.approx(stated, abs=0.04)


def test_spreads_are_followed():
    """Sizes, batches, reads and rows each have the stated shares and bounds."""
    spread = {"20-29": 3, "60": 1, "40": 0}
    fields = dict.fromkeys(["key_bytes", "value_bytes", "rows"], spread)
    pairs = [put.pairs[0] for put in take(2000, "put", **fields)]
    for numbers in (
        [len(key) for key, _ in pairs],
        [len(value) for _, value in pairs],
        [call.number for call in take(2000, "range", rows=spread)],
    ):
        assert set(numbers) == {*range(20, 30), 60}
        assert share(number == 60 for number in numbers) == 0.25
    txns = take(100, "txn", batch={"1-2": 1}, reads={"3-4": 1})
    shapes = {(len(txn.pairs), len(txn.targets)) for txn in txns}
    assert shapes == {(1, 3), (1, 4), (2, 3), (2, 4)}


def test_rare_large_values_keep_their_share():
    """They end a transaction early, but are not dropped for that."""
    sizes = {"10": 4, "600000": 1}
    load = Workload(mix={"get": 1}, keys=1000, value_bytes=sizes, compresses_to=0)
    batches = [[len(value) for _, value in batch] for batch in Generator(load).fill()]
    assert max(map(sum, batches)) < 1_000_000
    assert share(size > 10 for batch in batches for size in batch) == 0.2


@pytest.mark.parametrize("skew", [0.5, 0.99, 1, 2])
def test_zipf_has_the_stated_skew(skew):
    """The shares of the first ranks are those of Zipf's law."""
    draw = make_ranks(Workload(mix={"get": 1}, keys=20, choice="zipfian", skew=skew))
    random = Random(1)
    counts = Counter(draw(random) for _ in range(10_000))
    weights = [rank**-skew for rank in range(1, 21)]
    expected = [weight / sum(weights) for weight in weights]
    assert [counts[n] / 10_000 for n in range(20)] == pytest.approx(expected, abs=0.015)


def test_hot_keys_get_their_share_of_the_calls():
    """A hotspot stays where it is while keys are inserted."""
    fields = {"choice": "hotspot", "hot_keys": 0.01, "hot_calls": 0.7}
    generator = Generator(Workload(mix={"get": 9, "insert": 1}, keys=1000, **fields))
    hot = set(map(generator.key, range(10)))
    gets = [call for call in generator.take(3000) if call.kind == "get"]
    assert share(get.key in hot for get in gets) == 0.7


def test_ycsb_has_its_published_parameters():
    """Its hottest key gets 1 in 26.47 calls, and scans have 1 to 100 rows."""
    loads = builtin_workloads()
    counts = Counter(get.key for get in Generator(loads["ycsb-c"]).take(10_000))
    assert max(counts.values()) / 10_000 == pytest.approx(1 / 26.47, abs=0.005)
    calls = Generator(loads["ycsb-e"]).take(1500)
    assert {call.number for call in calls if call.kind == "range"} == {*range(1, 101)}
    for letter in "abcdef":
        assert loads[f"ycsb-{letter}"].value_bytes == 1000
        assert loads[f"ycsb-{letter}"].notes
    assert set(SWEEP) <= set(loads)


@pytest.mark.parametrize("key_bytes", [16, {"16-18": 1}])
def test_misses_and_leases_have_their_shares(key_bytes):
    """A miss is a key that the store does not have."""
    load = Workload(mix={"get": 1}, keys=2000, key_bytes=key_bytes, misses=0.3)
    generator = Generator(replace(load, leases=7, leased=0.4))
    puts = [put for pairs in generator.fill() for put in generator.write(pairs).puts]
    leases = {key: lease for key, _, lease in puts}
    assert share(get.key not in leases for get in generator.take(2000)) == 0.3
    assert share(map(bool, leases.values())) == 0.4
    assert set(leases.values()) == set(range(8))


def test_deletions_leave_half_of_the_store():
    """Beyond that, they become insertions."""
    calls = take(300, "delete", keys=100, batch=5)
    live = 100
    for call in calls:
        live += len(call.pairs) - len(call.targets)
        assert live >= 50
    assert live <= 55


class Model:
    """What a store holds after the generator's operations."""

    def __init__(self, load):
        self.generator = Generator(load)
        self.items = {}
        self.leases = set(range(1, load.leases + 1))
        filler = Generator(load)
        for pairs in filler.fill():
            self.apply(filler.write(pairs))

    def apply(self, call):
        self.items |= {key: (value, lease) for key, value, lease in call.puts}
        for key in call.targets if call.kind in ("take", "delete") else ():
            del self.items[key]
        if call.kind in ("grant", "revoke"):
            self.leases ^= {call.number}

    def rounds(self):
        for _ in range(2):
            yield self.generator.take(80)

    def rows(self, call):
        """Return the size of a range's or a count's result."""
        later = [key for key in self.items if key >= call.key]
        if call.kind == "range":
            return min(call.number, len(later))
        return sum(key < call.end for key in later)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["lmdb", "raw-lmdb", "raw-rocksdb", "raw-sqlite"])
def test_embedded_and_raw_stores_follow_the_model(name, tmp_path):
    """Every read returns, and every write leaves, what a dictionary would."""
    subject = parse_subject(name)
    load = EVERYTHING if name == "lmdb" else WITHOUT_LEASES
    assert not unsupported(subject, load)
    assert bool(unsupported(subject, EVERYTHING)) == (name != "lmdb")
    measure.fill(Task(subject, load, tmp_path))
    model = Model(load)
    with closing(open_engine(subject, tmp_path)) as engine:
        for call in (call for calls in model.rounds() for call in calls):
            result = engine.call(call)()
            model.apply(call)
            if call.kind == "get":
                assert (result is not None) == (call.key in model.items)
            if call.kind in ("range", "count"):
                assert result == model.rows(call)
        if name == "lmdb":
            held = {kv.key: (kv.value, kv.lease) for kv in engine.scan()}
            assert set(engine.store.leases()) == model.leases
        else:
            held = {key: (value, 0) for key, value in engine.scan()}
    assert held == model.items


@pytest.mark.slow
def test_a_server_follows_the_model(tmp_path):
    """It also creates one revision for each write."""
    subject = parse_subject("lmdb")
    model = Model(EVERYTHING)
    with closing(BenchCluster(subject, tmp_path)) as cluster:
        port = cluster.members[0].port
        measure.fill(Task(subject, EVERYTHING, tmp_path, port))
        with closing(remote.Clients(port, 1)) as clients:
            caller = clients.callers[0]
            for calls in model.rounds():
                revision = remote.get_revision(caller)
                clients.run([remote.make_request(call, revision) for call in calls])
                writes = sum(call.kind in WRITES for call in calls)
                assert remote.get_revision(caller) == revision + writes
                for call in calls:
                    model.apply(call)

            def ask(request):
                reply = caller.request(remote.RANGE, request)
                return rpc_pb2.RangeResponse.FromString(reply)

            for call in calls:
                if call.kind in ("range", "count"):
                    data = remote.make_request(call)[1]
                    reply = ask(rpc_pb2.RangeRequest.FromString(data))
                    assert len(reply.kvs) == model.rows(call) * (call.kind == "range")
                    assert reply.count == model.rows(replace(call, kind="count"))
            kvs = ask(rpc_pb2.RangeRequest(key=b"/0", range_end=b"/1")).kvs
            listed = caller.request("/etcdserverpb.Lease/LeaseLeases")
    assert {kv.key: (kv.value, kv.lease) for kv in kvs} == model.items
    leases = rpc_pb2.LeaseLeasesResponse.FromString(listed).leases
    assert {lease.ID for lease in leases} == model.leases


def test_every_field_survives_toml():
    """Notes stay text, whatever they contain."""
    load = replace(EVERYTHING, notes=('a "b"\n[mix]\x7f\u00e9', "c"), runs_as="server")
    assert parse_workload(to_toml(load)) == load


@pytest.mark.parametrize(
    ("text", "name", "value"),
    [
        ("rows = '1 - 100'", "rows", {"1-100": 1}),
        ("value_bytes = '4KiB'", "value_bytes", 4096),
        (
            "value-bytes = {1-1KB = '9%', 4Ki = 1}",
            "value_bytes",
            {"1-1000": 9, "4096": 1},
        ),
        ("misses = '25 %'", "misses", 0.25),
        ("notes = 'One.'", "notes", ("One.",)),
    ],
)
def test_fields_as_people_type_them(text, name, value, tmp_path):
    """Sizes take units, and shares percent signs."""
    (tmp_path / "a.toml").write_text(f"mix.get = 1\n{text}")
    assert getattr(find_workload(str(tmp_path / "a.toml")), name) == value


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("rows = '100-1'", "lower number first"),
        ("rows = '1..100'", 'rows: .*like "1-100"'),
        ("rows = {0-5 = 1}", "rows must be at least 1"),
        ("rows = {5 = 0}", "rows needs a weight above 0"),
        ("rows = {5 = 'often'}", "rows: 'often' is not a number"),
        ("value_bytes = {1KB = 1, 1000 = 2}", "1000 twice"),
        ("value_bytes = {1.5KB = 1}", "in quotes"),
        ("value_bytes = {1-1GB = 1}", "above 10,485,760"),
        ("choice = 'zipf'", "did you mean 'zipfian'"),
        ("misses = 20", "share from 0 to 1"),
        ("mises = 0.2", "did you mean 'misses'"),
        ("leased = 0.5", "leases = N"),
        ("hot_keys = 0.1", "hotspot"),
        ("skew = 1.5", "zipfian"),
        ("mix.keys = 5", r"move it above \[mix\]"),
        ("mix.txn = 1\nbatch = 100\nreads = 29", "128"),
    ],
)
def test_mistakes_are_named(text, message, tmp_path):
    """The error says what to change."""
    (tmp_path / "a.toml").write_text(f"mix.get = 1\n{text}")
    with pytest.raises(UsageError, match=message):
        find_workload(str(tmp_path / "a.toml"))


def test_the_backend_in_use_may_be_spelled_like_its_engine():
    """Otherwise the advice would convert a store to the backend that it has."""
    assert parse_workload('runs_on = "RocksDB"\nmix = { get = 1 }').runs_on == "rocksdb"
