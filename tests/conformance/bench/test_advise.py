"""``revstore bench advise``: what it measures, what it chooses, and what it prints."""

from __future__ import annotations

import shlex
import time
import tomllib
from pathlib import Path

import pytest
from msgspec.structs import replace

import revstore
from revstore.cli.main import main
from revstore.plugin.manager import PluginManager
from revstore_bench import advice_size, advise, commands, results
from revstore_bench.advice_steps import describe_steps
from revstore_bench.results import Result, Run
from revstore_bench.subjects import parse_subject
from revstore_bench.workload import Workload, parse_workload
from tests.support.process import REVSTORE, run_command
from tests.support.server import ServerProcess

CACHE = "rocksdb:block_cache_bytes=512MiB"
BOTH = "--backend lmdb --backend rocksdb"
TWO_PREFIXES = """
[[prefixes]]
value_bytes = 8000
mix = { get = 90 }

[[prefixes]]
title = "/events/"
batch = 10
mix = { insert = 1 }
"""


class Engine:
    """Stands in for the measurements: each subject has its backend's rate, or its own."""

    def __init__(self):
        self.rates = {"lmdb": 1000, "rocksdb": 800}
        self.prefix_rates = {}
        """Replaces ``rates`` for the prefix of each number."""
        self.calls = []

    def run_all(self, entries, *_, **__):
        ((bench, subjects),) = entries
        self.calls.append((bench, [subject.name for subject in subjects]))
        run = Run({"warning": "the machine is busy"})
        _, _, number = bench.comparison.name.partition(" prefix ")
        rates = self.prefix_rates.get(number, self.rates)
        for subject in subjects:
            rate = rates.get(subject.name, rates[subject.backend])
            samples = [{"rate": rate + n / 10} for n in range(16)] if rate else []
            problem = "" if rate else "it broke"
            result = Result(bench.comparison, subject.name, "synced", samples, problem)
            run.results.append(result)
        return run


@pytest.fixture
def engine(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(advise, "run_all", (engine := Engine()).run_all)
    monkeypatch.setattr(advise.Advisor, "_free_bytes", 10**11)
    return engine


@pytest.fixture
def ask(engine, capsys):
    def ask(arguments=BOTH, fields="", status=0):
        mix = "" if "mix" in fields else "mix = {get = 1, put = 1}"
        Path("mine.toml").write_text(f"{mix}\n{fields}")
        command = f"bench advise --workload mine.toml {arguments}"
        assert main(command.split()) == status
        return "".join(capsys.readouterr())

    return ask


def configuration(output):
    return tomllib.loads(output.partition("Server configuration:")[2])


@pytest.mark.parametrize(
    ("rates", "best"),
    [
        ({}, "lmdb"),
        ({CACHE: 1050}, "lmdb"),
        ({CACHE: 1500}, CACHE),
        ({CACHE: 1500, "lmdb:readahead=false": 2000}, "lmdb:readahead=false"),
    ],
)
def test_options_must_lead_to_be_advised(rates, best, engine, ask):
    """A losing backend can win with its options; a tie keeps the defaults."""
    engine.rates |= rates
    output = ask()
    assert f"Recommended: {best}\n" in output
    assert configuration(output)["server"]["backend"] == best.partition(":")[0]
    saved = results.load([Path("advice.parquet")]).comparisons()
    assert [[r.subject for r in rs] for _, rs in saved] == [n for _, n in engine.calls]


def test_options_that_are_left_out_are_named(engine, ask):
    """They are those of a backend that is far behind, or that there is no time for."""
    output = ask(f"{BOTH} --minutes 0.3", "keys = 100")
    assert engine.calls[-1][1] == ["lmdb", CACHE]
    assert "lack of time (--minutes) or disk: rocksdb:write_buffer_bytes" in output
    engine.rates["rocksdb"] = 300
    assert "not tried: the options of rocksdb" in ask()
    assert CACHE not in engine.calls[-1][1]


def test_the_users_options_stay(engine, ask):
    """Only the declared sets that do not touch them are added."""
    ask("--backend rocksdb:compression=zstd")
    names = engine.calls[-1][1]
    assert "rocksdb:compression=zstd,block_cache_bytes=512MiB" in names
    assert not any("none" in name for name in names)


def test_failures_end_with_status_1(engine, ask):
    """A failed option leaves the advice; a failed backend leaves only the samples."""
    engine.rates[CACHE] = 0
    output = ask(status=1)
    assert f"{CACHE} failed: it broke" in output
    assert "Recommended: lmdb" in output
    engine.rates["rocksdb"] = 0
    output = ask(f"{BOTH} --out other.parquet", status=1)
    assert "[server]" not in output
    assert "warning: the machine is busy" in output
    assert results.load([Path("other.parquet")]).results


def test_a_wrong_declaration_is_the_plugins(engine, ask, monkeypatch):
    """It is found before anything is measured."""
    plugin = replace(PluginManager().find("backend", "lmdb"), options_to_try=[{"x": 1}])
    monkeypatch.setattr(PluginManager, "find", lambda *_: plugin)
    output = ask("--backend lmdb", status=1)
    assert "plugin 'lmdb' has a mistake in its options_to_try" in output
    assert not engine.calls


@pytest.mark.parametrize("arguments", ["", "--minutes 3", "--size 50MB"])
def test_less_data_is_announced(arguments, engine, ask):
    """The output and the samples say so, and the quota is for the real size."""
    output = ask(f"{BOTH} {arguments}", "keys = 20_000_000\nleases = 2_000_000")
    measured = parse_workload(engine.calls[0][0].comparison.workload)
    assert measured.keys < 3_000_000
    assert measured.leases == pytest.approx(measured.keys / 10, abs=1)
    assert "Scaled from 20,000,000 keys" in measured.notes[0]
    assert f"only {measured.keys:,} of 20,000,000 keys" in output
    assert "The winner can change with the size" in output
    assert configuration(output)["server"]["quota-backend-bytes"] > 20e6 * 288 * 4


@pytest.mark.parametrize(("keys", "arguments"), [(10**6, ""), (10**7, "--size full")])
def test_the_stated_size_is_measured(keys, arguments, engine, ask):
    """The default time grows with it."""
    assert "only" not in ask(f"{BOTH} {arguments}", f"keys = {keys}")
    assert [bench.workload.keys for bench, _ in engine.calls] == [keys, keys]


def test_the_data_fits_on_the_disk():
    """However much time there is."""
    load = advice_size.fit(Workload(mix={"get": 1}, keys=10**9), 1e9, 1e9)
    assert advice_size.space_bytes(load) == pytest.approx(1e9, rel=0.01)


@pytest.mark.parametrize(
    ("arguments", "fields", "level"),
    [
        ("", "", "embedded"),
        ("", "runs_as = 'server'", "server"),
        ("--as cluster", "runs_as = 'server'", "cluster"),
    ],
)
def test_advice_names_its_conditions(arguments, fields, level, engine, ask):
    """The stores run as the real one does, and the workload's notes are repeated."""
    output = ask(f"{BOTH} {arguments}", f"{fields}\nnotes = ['A guess.']")
    assert {bench.comparison.level for bench, _ in engine.calls} == {level}
    assert f"Measuring {commands.advise.STORES[level]}" in output
    assert "A guess." in output
    assert "The stores are in /" in output
    assert "warning: the machine is busy" in output


def test_a_recorded_server_is_measured_as_one(engine, monkeypatch, capsys):
    """The recording is printed first, as a workload file."""
    recorded = Workload(name="recorded", mix={"get": 1}, notes=("A guess.",))
    monkeypatch.setattr(commands.record, "record_server", lambda *_: recorded)
    assert main(f"bench advise {BOTH} --record http://127.0.0.1:1".split()) == 0
    printed = capsys.readouterr().out.partition("Measuring servers")[0]
    assert parse_workload(printed).notes == recorded.notes
    assert {bench.comparison.level for bench, _ in engine.calls} == {"server"}


@pytest.mark.parametrize(
    ("reads", "writes", "conclusion"),
    [
        # 90 keys at 9,000 a second, and 10 at 1,000 or 2,000: 20 ms against 15.
        (3000, 2000, "about 1.33 times as fast as one, with prefix 2 in a second"),
        (3000, 1150, "no, they would gain less than 10%"),
        (3000, 500, "no, they would gain less than 10%"),
        (18_000, 2000, "no, they would gain less than 10%"),
        (3000, 0, "not known, because prefix 2 was not measured"),
    ],
)
def test_two_stores_must_gain_on_the_whole_mix(reads, writes, conclusion, engine, ask):
    """A lead on a prefix counts by the time that its calls take."""
    engine.prefix_rates = {
        "1": {"lmdb": 9000, "rocksdb": reads},
        "2": {"lmdb": 1000, "rocksdb": writes},
    }
    output = ask(fields=TWO_PREFIXES, status=0 if writes else 1)
    assert f"Two stores: {conclusion}" in output
    assert ("Two would be" in output) == conclusion.startswith("about")
    assert "Recommended: lmdb\n" in output
    assert not writes or "prefix 2, /events/ (20,000 keys, values of 256 B" in output
    alone = [bench.workload for bench, _ in engine.calls[-2:]]
    assert [load.mix for load in alone] == [{"get": 90}, {"insert": 1}]


def test_prefixes_get_their_time_before_the_options(ask):
    """Options are tried only in what is left."""
    output = ask(f"{BOTH} --minutes 1", TWO_PREFIXES)
    assert "not tried, for lack of time" in output
    assert "Two stores: no," in output


@pytest.mark.slow
@pytest.mark.long
def test_each_prefix_is_measured_on_real_stores(tmp_path):
    """Both backends run each prefix alone, whatever the verdict."""
    workload = parse_workload(TWO_PREFIXES).with_keys(600)
    advisor = advise.Advisor(workload, ["lmdb", "rocksdb"], "embedded", tmp_path)
    advisor._end = time.monotonic() + 50
    advisor._store_s = 10
    advice = advisor.try_two_stores(parse_subject("lmdb"))
    assert [(bool(r.samples), r.problem) for r in advisor.run.results] == [
        (True, "")
    ] * 4
    assert sum(line.startswith("prefix") for line in advice.evidence) == 2


def test_two_stores_are_not_guessed(engine, ask):
    """Without time, a second backend or a second prefix, no prefix is measured."""
    assert "Two stores: not measured" in ask(f"{BOTH} --minutes 0.3", TWO_PREFIXES)
    engine.rates["raw-lmdb"] = 5000
    assert "Two stores" not in ask("--backend lmdb --backend raw-lmdb", TWO_PREFIXES)
    assert "Two stores" not in ask()
    assert not any("prefix" in bench.comparison.name for bench, _ in engine.calls)


@pytest.mark.parametrize(
    ("in_use", "rates", "best"),
    [
        ("lmdb", {}, "lmdb"),
        ("rocksdb", {}, "lmdb"),
        ("rocksdb", {"rocksdb": 980}, "rocksdb"),
        ("rocksdb", {CACHE: 1500}, CACHE),
        ("lmdb", {CACHE: 1500}, CACHE),
    ],
)
def test_the_backend_in_use_is_not_converted(in_use, rates, best, engine, ask):
    """It wins a tie, and other options for it come without a conversion."""
    engine.rates |= rates
    output = ask(fields=f"runs_on = '{in_use}'")
    assert f"Recommended: {best}\n" in output
    stays = best.startswith(in_use)
    assert ("convert" in output, "already runs on" in output) == (not stays, stays)
    assert ("block_cache_bytes = 536870912" in output) == (best == CACHE)


@pytest.fixture
def steps(tmp_path, monkeypatch):
    """The steps that convert an LMDB store with one key, in the current directory."""
    monkeypatch.chdir(tmp_path)
    with revstore.open("data", backend="lmdb") as store:
        store.put("kept", "yes")
    options = "block_cache_bytes=1MiB,wal.segment_bytes=1MiB,backend-batch-interval=5s"
    subject = parse_subject(f"rocksdb:{options}")
    return describe_steps(subject, Workload(mix={"get": 1}, keys=10**7))


def line_with(start, text):
    return next(line.strip() for line in text.splitlines() if start in line)


@pytest.mark.slow
def test_the_printed_call_converts(steps):
    """It runs as printed, with all the options."""
    call = line_with("revstore.open", steps)
    for setting in (
        "'block_cache_bytes': 1048576",
        "segment_bytes",
        "flush_interval_s",
    ):
        assert setting in call
    with eval(call) as store:
        assert store.get("kept").value == b"yes"
    assert Path("data/member/rocksdb").is_dir()
    assert not Path("data/member/lmdb").exists()


@pytest.mark.slow
def test_the_printed_command_converts(steps):
    """It runs as printed, with the printed configuration."""
    Path("revstore.toml").write_text(steps.partition("Server configuration:")[2])
    _, *words = shlex.split(line_with("revstore serve", steps))
    urls = ("listen-client-urls", "advertise-client-urls", "listen-peer-urls")
    flags = [f"--{name}=http://127.0.0.1:0" for name in urls]
    with ServerProcess([REVSTORE, *words, *flags], Path("log"), None) as server:
        server.start()
        get = run_command(REVSTORE, "ctl", "get", "kept", "--endpoints", server.url)
    assert "yes" in get
    assert Path("data/member/rocksdb").is_dir()
    assert not Path("data/member/lmdb").exists()
