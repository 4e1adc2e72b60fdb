"""A contender's answers are checked, and one that gives wrong ones is not ranked."""

import subprocess
import sys
from contextlib import closing
from random import Random
from unittest.mock import Mock

import pytest

from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore_bench import contents as contents_module
from revstore_bench import read_back, remote
from revstore_bench.aged import AgedBenchmark
from revstore_bench.channel_clients import ChannelClients
from revstore_bench.connection import LoadError
from revstore_bench.contents import Answers, Contents, Findings, Page, checksum
from revstore_bench.operations import Generator, Operation
from revstore_bench.parts import Part
from revstore_bench.results import load
from revstore_bench.servers import BenchCluster
from revstore_bench.subjects import Subject
from revstore_bench.workload import Workload
from tests.support.bench import LMDB, TINY_BUDGET, run
from tests.support.plugins.distributions import site
from tests.support.repository import REPOSITORY

__all__ = ["site"]

MIX = {"put": 3, "update": 1, "insert": 2, "take": 1, "delete": 1, "get": 1}
CHANGING = Workload(name="changing", mix=MIX, keys=1000, value_bytes=20)
FAULTY = """
    import msgspec
    from revstore.hookspecs import BackendPlugin, hookimpl
    from revstore_sqlite.backend import SqliteBackend
    from revstore_sqlite.declarations import CAPABILITIES

    class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
        forgets: bool = False

    class Trusted(SqliteBackend):
        # Otherwise the store's own checksums would find the fault.
        capabilities = msgspec.structs.replace(CAPABILITIES, checksums=True)

    class Forgetful(Trusted):
        def open_view(self):
            view = super().open_view()
            get = view.get
            def forget(keyspace, key):
                is_lost = keyspace == "current" and key[-1] % 2
                return None if is_lost else get(keyspace, key)
            view.get = forget
            return view

    def make(directory, keyspaces, options):
        return (Forgetful if options.forgets else Trusted)(directory, keyspaces)

    @hookimpl
    def revstore_register_backend(register):
        register(BackendPlugin(
            name="mine", summary="x", capabilities=Trusted.capabilities, factory=make,
            options=Options, api_version=2,
        ))
"""


def run_batches(seed):
    """Return the model, and the store before and after its last reordered batch."""
    generator = Generator(CHANGING, seed)
    random = Random(seed)
    contents = Contents()
    store = {}
    batches = [list(map(generator.write, generator.fill()))]
    batches += [generator.take(600) for _ in range(3)]
    for batch in batches:
        before = dict(store)
        contents.apply(batch)
        for operation in random.sample(batch, len(batch)):
            store.update(operation.pairs)
            for key in operation.targets if not operation.pairs else ():
                store.pop(key, None)
    return contents, before, store


def answer(questions, for_gets, for_ranges, rows_max):
    pages = []
    for start, end in questions.ranges:
        keys = sorted(key for key in for_ranges if start <= key < end)[:rows_max]
        rows = [(key, checksum(for_ranges[key])) for key in keys]
        pages.append(Page(rows, len(rows)))
    return Answers([checksum(for_gets.get(key)) for key in questions.keys], pages)


def mistakes(contents, for_gets, for_ranges, change_page=lambda page: page):
    questions = contents.questions(gets=2000, ranges=2000, rows=20)
    answers = answer(questions, for_gets, for_ranges, questions.rows)
    changed = Answers(answers.values, list(map(change_page, answers.pages)))
    return contents.judge(questions, changed).mistakes


@pytest.fixture(params=[25_000, 300], ids=["all-keys", "a-sample"])
def _keys_max(request, monkeypatch):
    monkeypatch.setattr(contents_module, "KEYS_MAX", request.param)


@pytest.mark.usefixtures("_keys_max")
@pytest.mark.parametrize("seed", range(3))
def test_any_order_of_concurrent_calls_is_right(seed):
    """A correct server must never fail the check."""
    contents, _, store = run_batches(seed)
    assert mistakes(contents, store, store) == []
    assert len(contents.questions(10**6, 0, 1).keys) <= contents_module.KEYS_MAX + 200


@pytest.mark.usefixtures("_keys_max")
@pytest.mark.parametrize("call", ["a get", "a range"])
@pytest.mark.parametrize(
    ("fault", "message"),
    [
        (lambda old, new: dict(list(new.items())[::2]), "missed the key"),
        (lambda old, new: {k: old.get(k, v) for k, v in new.items()}, "gave a wrong"),
        (lambda old, new: {k: v[:-1] for k, v in new.items()}, "gave a wrong"),
        (lambda old, new: old | new, "found the key"),
    ],
    ids=["loses-keys", "loses-overwrites", "cuts-values", "loses-deletions"],
)
def test_a_wrong_store_is_noticed(fault, message, call):
    """Each kind of read is checked by itself."""
    contents, before, store = run_batches(seed=0)
    wrong = fault(before, store)
    found = mistakes(contents, *((wrong, store) if call == "a get" else (store, wrong)))
    assert any(message in text for text in found)
    assert all(text.startswith(call) for text in found)


@pytest.mark.parametrize(
    "change",
    [
        lambda page: Page(page.rows[::-1], page.count),
        lambda page: Page(page.rows[:1] + page.rows[:-1], page.count),
        lambda page: Page(page.rows[:-1], page.count - 1),
        lambda page: Page(page.rows, page.count + 1),
    ],
    ids=["order", "repetition", "early-end", "count"],
)
def test_a_wrong_page_is_noticed(change):
    """Right values do not make a right range."""
    contents, _, store = run_batches(seed=0)
    assert mistakes(contents, store, store, change)


@pytest.mark.parametrize(
    "fields", [{"mix": {"range": 1}, "rows": 500}, {"mix": {"count": 1}}], ids=str
)
def test_ranges_are_checked_at_the_workloads_length(fields):
    """A store that ends them early would win, and pass a check of short ones."""
    workload = Workload(keys=2000, **fields)
    generator = Generator(workload)
    contents = Contents()
    contents.apply(map(generator.write, generator.fill()))
    store = dict(pair for pairs in generator.fill() for pair in pairs)
    questions = read_back.choose_questions(contents, workload, read_back.FIRST_GETS)
    for rows_max, is_right in (questions.rows, True), (min(150, questions.rows), False):
        answers = answer(questions, store, store, rows_max)
        assert (not contents.judge(questions, answers).mistakes) == is_right


@pytest.mark.slow
@pytest.mark.parametrize("client", ["own", "transport"])
def test_a_compaction_out_of_turn_fails_no_server(client, tmp_path):
    """Concurrent calls can overtake it. The same error for a read is a failure."""
    puts = [remote.make_request(Operation("put", pairs=((b"k", b"v"),)))] * 4
    # The second comes too late, and the third too early.
    compactions = [remote.make_request(Operation("compact"), r) for r in (4, 3, 99)]
    read = remote.RANGE, rpc_pb2.RangeRequest(key=b"k", revision=2).SerializeToString()
    with closing(BenchCluster(LMDB, tmp_path)) as cluster:
        (member,) = cluster.members
        if client == "own":
            clients = remote.Clients(member.port, 1)
        else:
            clients = ChannelClients(Part("transport", "grpc"), member.url, 1)
        with closing(clients):
            clients.run([*puts, *compactions, *puts])
            with pytest.raises((LoadError, ApiError), match="compacted"):
                clients.run([read])


def test_a_key_that_returns_is_expected_again():
    """Its deletion was in an earlier batch."""
    contents = Contents()
    contents.apply([Operation("delete", b"k", targets=(b"k",))])
    contents.apply([Operation("put", pairs=((b"k", b"v"),))])
    assert mistakes(contents, {b"k": b"v"}, {b"k": b"v"}) == []


@pytest.mark.slow
def test_every_engine_passes(tmp_path):
    """Only the plain file cannot be read back."""
    names = ["rocksdb", "raw-lmdb", "raw-rocksdb", "raw-sqlite", "raw-file"]
    writes = Workload(mix={"put": 2, "insert": 1, "delete": 1}, keys=200)
    bench = AgedBenchmark(writes, "embedded")
    results = run(bench, tmp_path, *(Subject(name, name) for name in names))
    assert [result.problem for result in results] == [""] * 5
    assert [result.checked_answers > 200 for result in results] == [True] * 4 + [False]


@pytest.mark.slow
def test_a_late_mistake_withdraws_all_figures(tmp_path, monkeypatch):
    """The rounds had ended without an error."""
    monkeypatch.setattr(Contents, "judge", Mock(return_value=Findings(1, ["a slip"])))
    bench = AgedBenchmark(Workload(mix={"get": 1}, keys=10), "embedded", has_curve=True)
    (result,) = run(bench, tmp_path, LMDB)
    assert result.problem == "wrong answers: 1, for example, a slip"
    assert (result.samples, result.latencies(), result.curve) == ([], {}, [])


@pytest.mark.slow
@pytest.mark.sample("embedded")
@pytest.mark.parametrize("level", ["embedded", "server"])
def test_a_backend_that_loses_keys_fails_the_command(level, site, monkeypatch):
    """The same backend without the fault is measured as usual."""
    site.plugin("mine", FAULTY)
    source = REPOSITORY / "examples/revstore-sqlite/src"
    monkeypatch.setenv("PYTHONPATH", f"{source}:{site.root}", prepend=":")
    (site.root / "gets.toml").write_text("keys = 200\nmix = { get = 1 }")
    command = f"bench compare mine mine:forgets=true --as={level} --workload=gets.toml"
    process = subprocess.run(
        [
            sys.executable,
            "-m",
            "revstore",
            *command.split(),
            f"--minutes={TINY_BUDGET}",
        ],
        cwd=site.root,
        check=False,
    )
    assert process.returncode == 1
    sound, faulty = load([site.root / "results.parquet"]).results
    assert (sound.problem, bool(sound.samples)) == ("", True)
    assert "a get missed the key" in faulty.problem
    assert not faulty.samples
