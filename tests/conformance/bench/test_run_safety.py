"""A run measures on a disk, cleans up after a signal, and fails with its contenders."""

import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import click
import psutil
import pytest

from revstore.cli.main import main
from revstore.common import kernels
from revstore.errors import UsageError
from revstore_bench import directories, findings, host
from revstore_bench.aged import AgedBenchmark
from revstore_bench.commands import bench, forms
from revstore_bench.interrupts import signals_as_ctrl_c
from revstore_bench.mounts import Mount
from revstore_bench.results import Run, load, save
from revstore_bench.runner import run_all
from revstore_bench.servers import BenchCluster
from revstore_bench.subjects import parse_subject
from tests.support.bench_results import builtin, compared


@pytest.fixture
def in_memory(monkeypatch):
    """Return a set of the directories that are to be on a tmpfs."""
    paths = set()

    def mount_of(path):
        return Mount(Path("/"), path, "tmpfs" if path in paths else "ext4", "", [])

    monkeypatch.setattr(directories, "mount_of", mount_of)
    monkeypatch.setattr("revstore_bench.host.describe", lambda directory: {})
    return paths


def test_the_default_directory_is_on_a_disk(in_memory, tmp_path, monkeypatch):
    """Each place in memory is passed over, and without another one nothing runs."""
    places = [tmp_path / name for name in ("tmp", "var-tmp", "here")]
    for place in places:
        place.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(places[0]))
    monkeypatch.setattr(directories, "LARGE_TEMPORARY_FILES", places[1])
    monkeypatch.chdir(places[2])
    for place in places:
        assert directories.choose_directory(None) == place
        in_memory.add(place)
    with pytest.raises(UsageError, match=r"tmpfs.*--directory"):
        run_all([], 1)


def test_results_from_memory_say_so(in_memory, tmp_path, capsys):
    """The user's own choice is measured, but not as a disk."""
    in_memory.add(tmp_path)
    assert "in memory (tmpfs)" in run_all([], 1, tmp_path).machine["warning"]
    assert "in memory (tmpfs)" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["compare", "sweep"])
def test_a_failed_contender_fails_the_command(command, tmp_path, monkeypatch, capsys):
    """Its results are saved all the same."""
    monkeypatch.setattr("revstore_bench.host.describe", lambda directory: {})
    monkeypatch.setattr(AgedBenchmark, "set_up", lambda *_: 1 / 0)
    monkeypatch.chdir(tmp_path)
    assert main(["bench", command, "lmdb", "--workload=ranges", "--size=1MB"]) == 1
    assert "lmdb failed during ranges 1 MB: ZeroDivision" in capsys.readouterr().out
    assert load([Path("results.parquet")]).results[0].problem


@pytest.mark.parametrize(
    "command",
    [
        "compare lmdb --out",
        "sweep lmdb --guide",
        "advise --workload=queue --out",
        "vs-etcd --out",
    ],
)
def test_a_bad_output_is_refused_before_measuring(
    command, tmp_path, monkeypatch, capsys
):
    """Afterwards, the results would be lost."""
    monkeypatch.setattr("revstore_bench.host.describe", lambda directory: 1 / 0)
    monkeypatch.chdir(tmp_path)
    Path("file").touch()
    assert main(["bench", *command.split(), "file/new/out"]) == 2
    assert "cannot write to file/new/out" in capsys.readouterr().err


@pytest.mark.parametrize("form", forms.HELP)
@pytest.mark.parametrize("name", ["local.parquet", "local"])
def test_a_report_never_replaces_results(form, name, tmp_path, monkeypatch, capsys):
    """Like ``--json``, the option looks as if it took no file."""
    monkeypatch.chdir(tmp_path)
    run = Run({}, compared(builtin("ycsb-b"), {"lmdb": 1000}))
    for path in name, "cloud.parquet":
        save(run, Path(path))
    saved = Path(name).read_bytes()
    assert main(["bench", "report", f"--{form}", name, "cloud.parquet"]) == 2
    assert "a file of its own" in capsys.readouterr().err
    assert Path(name).read_bytes() == saved


@pytest.mark.slow
def test_servers_ignore_the_settings_of_the_users_own(tmp_path, monkeypatch):
    """They would skip their syncs and count as synced, or write into a real store."""
    settings = {
        "ETCD_UNSAFE_NO_FSYNC": "true",
        "REVSTORE_WAL_DIR": str(tmp_path / "real"),
    }
    for name, value in (settings | {"REVSTORE_KERNELS": "0"}).items():
        monkeypatch.setenv(name, value)
    with closing(BenchCluster(parse_subject("lmdb"), tmp_path / "bench")) as cluster:
        variables = psutil.Process(cluster.pids[0]).environ()
    assert not (tmp_path / "real").exists()
    assert variables.keys().isdisjoint(settings)
    assert variables["REVSTORE_KERNELS"] == "0"


@pytest.mark.parametrize("status", [kernels.IN_USE, "none (outdated; install again)"])
def test_a_run_without_the_kernels_warns(status, tmp_path, monkeypatch):
    """It would be published as revstore's speed."""
    monkeypatch.setattr(kernels, "status", lambda: status)
    warnings = findings.warnings(Run(host.describe(tmp_path))).lines
    assert any("kernels" in line for line in warnings) == (status != kernels.IN_USE)


@pytest.mark.parametrize("number", ["nan", "inf", "1e999"])
def test_no_option_takes_a_number_that_is_not_finite(number):
    """``--minutes nan`` passed the range check, as every comparison with it is false."""
    kinds = [
        option.type
        for command in bench.commands.values()
        for option in command.params
        if isinstance(option.type, click.types.FloatParamType)
    ]
    assert kinds
    for kind in kinds:
        assert kind("0.5") == 0.5
        with pytest.raises(click.BadParameter, match="is not a finite number"):
            kind(number)


def test_a_run_without_results_keeps_the_earlier_file(tmp_path, monkeypatch):
    """Ctrl-C after starting the wrong command does not cost the last run."""
    monkeypatch.setattr("revstore_bench.host.describe", lambda directory: {})
    monkeypatch.setattr(AgedBenchmark, "set_up", Mock(side_effect=KeyboardInterrupt))
    monkeypatch.chdir(tmp_path)
    Path("results.parquet").write_bytes(b"earlier")
    assert main(["bench", "compare", "lmdb", "--workload=queue"]) == 1
    assert Path("results.parquet").read_bytes() == b"earlier"


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_only_the_first_signal_interrupts(number, monkeypatch):
    """A second one would cut the clean-up short."""
    monkeypatch.setattr("os.isatty", lambda descriptor: False)
    previous = signal.signal(number, signal.SIG_DFL)
    try:
        with signals_as_ctrl_c():
            with pytest.raises(KeyboardInterrupt):
                signal.raise_signal(number)
            signal.raise_signal(number)
    finally:
        signal.signal(number, previous)


@pytest.mark.slow
def test_a_hangup_stops_the_servers(tmp_path):
    """Even a suspended one ends, its store is removed, and the results are saved."""
    (tmp_path / "tiny.toml").write_text("keys = 10\nmix = { get = 1 }")
    command = "bench compare lmdb --as server --workload tiny.toml --directory ."
    with subprocess.Popen(
        [sys.executable, "-m", "revstore", *command.split()],
        cwd=tmp_path,
        # The test itself may run under nohup.
        preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),
    ) as process:
        children = psutil.Process(process.pid).children
        while not (stopped := [c for c in children() if is_stopped(c)]):
            assert process.poll() is None
        process.send_signal(signal.SIGHUP)
    assert not stopped[0].is_running()
    assert {path.name for path in tmp_path.iterdir()} == {
        "results.parquet",
        "tiny.toml",
    }


def is_stopped(process):
    try:
        return process.status() == psutil.STATUS_STOPPED
    except psutil.NoSuchProcess:
        return False
