"""A generated workload that is run and recorded comes back about the same."""

from contextlib import closing
from random import Random

import msgspec
import pytest

from revstore.proto import rpc_pb2
from revstore_bench import remote
from revstore_bench.engines import Revstore
from revstore_bench.operations import Generator, Operation
from revstore_bench.record.observation import Observation
from revstore_bench.record.program import read_samples
from revstore_bench.record.summary import summarize
from revstore_bench.spread import mean
from revstore_bench.subjects import parse_subject
from revstore_bench.workload import Workload, parse_workload, to_toml
from revstore_library.embedded.recording import sample_file
from revstore_library.embedded.settings import RECORD_VARIABLE
from revstore_member.api.recording.samples import MemberSamples
from tests.support.members.observed import ObservedMember

pytestmark = pytest.mark.slow

CALLS = 4000
CALLS_PER_S = 200
UNSYNCED = parse_subject("memory:wal.unsafe_no_fsync=true")
POPULARITIES = [
    {"choice": "uniform"},
    {"choice": "zipfian", "skew": 0.8},
    {"choice": "zipfian", "skew": 1.2},
    {"choice": "hotspot", "hot_keys": 0.02, "hot_calls": 0.9},
]


def random_workload(seed):
    random = Random(seed)
    others = ["range", "count", "put", "update", "txn", "insert", "renew", "grant"]
    mix = {kind: random.choice([3, 10, 20]) for kind in random.sample(others, 4)}
    mix["get"] = random.choice([40, 200])
    key_order = random.choice(["random", "time"])
    if "insert" in mix:
        mix["take" if key_order == "time" else "delete"] = mix["insert"]
    popularity = POPULARITIES[seed % len(POPULARITIES)]
    # A transaction that draws a hot key twice writes fewer keys than its batch.
    is_single = "skew" in popularity or "take" in mix
    return Workload(
        mix=mix,
        keys=random.choice([1500, 3000]),
        key_bytes=random.choice([24, {"20-60": 1}]),
        value_bytes=random.choice([200, {"300-900": 1}, {"100": 80, "3000": 20}]),
        compresses_to=random.choice([0.2, 0.6, 1]),
        misses=random.choice([0, 0.3]),
        key_order=key_order,
        batch=1 if is_single else random.choice([4, {"2": 3, "10": 1}]),
        reads=3,
        rows=random.choice([20, {"5": 1, "50": 1}]),
        leases=20,
        leased=random.choice([0, 0.4]),
        **popularity,
    )


def setup_of(workload, generator):
    grants = [Operation("grant", number=n + 1) for n in range(workload.leases)]
    return [*grants, *map(generator.write, generator.fill())]


def on_a_server(workload, tmp_path, monkeypatch):
    """Run the calls on a member with a virtual clock, and poll it once a second."""
    seen = Observation()

    def run(operation):
        path, message = remote.make_request(operation)
        name = path.removeprefix("/etcdserverpb.")
        if operation.kind == "renew":
            member.stream(name, rpc_pb2.LeaseKeepAliveRequest(ID=operation.number))
        else:
            assert isinstance(member.call(name, message), bytes)
        member.run_due()

    def poll():
        report = msgspec.convert(member.poll(records=True).recorded, MemberSamples)
        seen.add(report.samples)
        seen.states.append(report.store)

    with closing(ObservedMember(tmp_path)) as member:
        member.start()
        generator = Generator(workload)
        for operation in setup_of(workload, generator):
            run(operation)
        poll()
        for _ in range(CALLS // CALLS_PER_S):
            for operation in generator.take(CALLS_PER_S):
                run(operation)
            member.pass_time(1)
            poll()
    return seen


def in_a_program(workload, tmp_path, monkeypatch):
    generator = Generator(workload)
    with closing(Revstore(UNSYNCED, tmp_path / "data")) as engine:
        for operation in setup_of(workload, generator):
            engine.call(operation)()
    (samples := tmp_path / "samples").touch()
    monkeypatch.setenv(RECORD_VARIABLE, str(samples))
    monkeypatch.setattr(sample_file, "EXACT_CALLS", 500)
    with closing(Revstore(UNSYNCED, tmp_path / "data")) as engine:
        for operation in generator.take(CALLS):
            engine.call(operation)()
    return read_samples(samples.read_bytes().splitlines())


@pytest.mark.sample(
    "0-on_a_server", "1-on_a_server", "1-in_a_program", "3-in_a_program"
)
@pytest.mark.parametrize("record", [on_a_server, in_a_program])
@pytest.mark.parametrize("seed", range(24))
def test_workload_comes_back(seed, record, tmp_path, monkeypatch):
    """The mix, the sizes, the misses, the leases and the hot keys are those that ran."""
    load = random_workload(seed)
    found = parse_workload(to_toml(summarize(record(load, tmp_path, monkeypatch))))
    total = sum(load.mix.values())
    for kind in {*load.mix, *found.mix}:
        share = 100 * load.mix.get(kind, 0) / total
        assert found.mix.get(kind, 0) == pytest.approx(share, rel=0.25, abs=1), kind
    assert found.keys == pytest.approx(load.keys, rel=0.15)
    assert found.misses == pytest.approx(load.misses, abs=0.05)
    assert found.compresses_to == pytest.approx(load.compresses_to, abs=0.1)
    assert found.leases >= load.leases
    assert found.choice == load.choice
    if load.choice == "zipfian":
        assert found.skew == pytest.approx(load.skew, abs=0.15)
    else:
        # With few very hot keys, what they happen to hold outweighs the others.
        assert mean(found.key_bytes) == pytest.approx(mean(load.key_bytes), rel=0.1)
        assert mean(found.value_bytes) == pytest.approx(mean(load.value_bytes), rel=0.3)
        assert found.leased == pytest.approx(load.leased, abs=0.2)
    if load.choice == "hotspot":
        assert found.hot_keys == pytest.approx(load.hot_keys, rel=0.6)
        assert found.hot_calls == pytest.approx(load.hot_calls, abs=0.15)
    for field, kinds in (("rows", ["range"]), ("reads", ["txn"]), ("batch", ["put"])):
        if load.uses(*kinds):
            wanted = mean(getattr(load, field))
            assert mean(getattr(found, field)) == pytest.approx(wanted, rel=0.3), field
    if load.uses("insert"):
        assert found.key_order == load.key_order


@pytest.mark.sample("in_a_program")
@pytest.mark.parametrize("record", [on_a_server, in_a_program])
def test_preference_for_new_keys_comes_back(record, tmp_path, monkeypatch):
    """Reads that follow the inserts are not mistaken for a fixed set of hot keys."""
    load = Workload(mix={"get": 95, "insert": 5}, keys=2000, choice="latest")
    assert summarize(record(load, tmp_path, monkeypatch)).choice == "latest"
