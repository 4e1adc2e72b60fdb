"""Every comparison for users runs on aged stores of the right kind."""

import re
from contextlib import closing

import pytest

import revstore
from revstore_bench import devices, measure
from revstore_bench.aged import AgedBenchmark
from revstore_bench.measure import Task
from revstore_bench.operations import Generator
from revstore_bench.processes import resumed
from revstore_bench.results import Result
from revstore_bench.servers import BenchCluster
from revstore_bench.stores import OVERWRITES, age
from revstore_bench.subjects import parse_subject
from revstore_bench.tables import details
from revstore_bench.workload import Workload
from tests.support.bench import LMDB, run
from tests.support.etcd import needs_etcd

QUEUE = Workload(mix={"insert": 1, "take": 1}, keys=300, key_bytes=50, key_order="time")


def check_aged(store):
    items = list(store.range(prefix="/"))
    assert [item.key for item in items] == list(map(Generator(QUEUE).key, range(300)))
    assert sum(item.version for item in items) >= (1 + OVERWRITES) * 300
    with pytest.raises(revstore.errors.CompactedError):
        store.get("any", revision=store.revision - 1)


@pytest.mark.slow
def test_an_embedded_store_is_aged(tmp_path):
    """It holds the workload's keys, overwritten, and no history."""
    age(Task(LMDB, QUEUE, tmp_path))
    with revstore.open(tmp_path) as store:
        check_aged(store)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["rocksdb", pytest.param("etcd", marks=needs_etcd)])
def test_a_server_is_aged(name, tmp_path):
    """The same holds through the API."""
    with closing(BenchCluster(subject := parse_subject(name), tmp_path)) as cluster:
        age(Task(subject, QUEUE, tmp_path, cluster.members[0].port, cluster.pids))
        with revstore.connect(cluster.members[0].url) as store:
            check_aged(store)


@pytest.mark.parametrize(
    ("mix", "device", "size", "expected"),
    [
        ({"put": 1}, "8:0", 120_000, ["2", "8 kB"]),
        ({"put": 1}, "8:0", 10**9, ["-", "-"]),
        ({"put": 1}, None, 120_000, ["-", "-"]),
        ({"get": 1}, "8:0", 120_000, ["-", "-"]),
    ],
)
def test_disk_writes_are_per_key_or_absent(
    mix, device, size, expected, tmp_path, monkeypatch
):
    """The table has both rows in any case, but not with another program's writes."""
    monkeypatch.setattr(measure.Usage, "dirtied_bytes", lambda _: 100_000)
    readings = [devices.Traffic(130, 50_000 + size), devices.Traffic(100, 50_000)]
    monkeypatch.setattr(devices, "find_device", lambda directory: device)
    monkeypatch.setattr(devices, "written", lambda device: readings.pop())
    load = Workload(mix=mix, keys=10**6, batch=3)
    task = Task(LMDB, load, tmp_path, counts_writes=True)
    task.operations = Generator(load).take(5)
    sample, _ = measure.measure(task)
    comparison = AgedBenchmark(load, "embedded").comparison
    rows = dict(details(comparison, [Result(comparison, "lmdb", "", [sample])]))
    assert [rows["disk writes per put"], rows["bytes written per put"]] == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "level"),
    [
        ("lmdb", "embedded"),
        ("lmdb", "server"),
        pytest.param("etcd", "server", marks=needs_etcd),
    ],
)
def test_each_round_compacts_the_one_before(name, level, tmp_path, monkeypatch):
    """At the end, only the last round's history is left, and the result says so."""
    bench = AgedBenchmark(Workload(mix={"put": 1}, keys=50, clients=4), level)

    def check_history(subject, result):
        task = bench.tasks[name]
        bench.close_child(subject)
        url = f"http://127.0.0.1:{task.port}"
        with resumed(task.pids):
            store = (
                revstore.connect(url) if task.port else revstore.open(task.directory)
            )
            with store:
                store.count()  # A client learns the revision from a response.
                oldest = store.revision - len(task.operations) - len(task.paced)
                assert store.get("any", revision=oldest) is None
                with pytest.raises(revstore.errors.CompactedError):
                    store.get("any", revision=oldest - 1)

    monkeypatch.setattr(bench, "closing_steps", lambda *_: [check_history])
    (result,) = run(bench, tmp_path, parse_subject(name))
    assert not result.problem
    assert re.fullmatch(r"compacted once a round, .* [\d,]+ writes", result.compaction)
