"""The volume with a delay, and the suite that uses it."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from revstore_bench import comparisons
from revstore_bench.mounts import mount_of, mounts
from revstore_bench.processes import MeasurementError
from revstore_bench.servers import wait_for
from revstore_bench.subjects import CLUSTER
from tests.benchmarks import delayed_file, slow_volume
from tests.benchmarks.delayed_volume import delayed_volume, missing_requirement
from tests.support.bench import LMDB, run
from tests.support.repository import REPOSITORY

HOLDER = """
import pathlib, subprocess, sys
from tests.benchmarks.delayed_volume import delayed_volume
path = pathlib.Path(sys.argv[1])
with delayed_volume(path, "ext4", 0):
    command = [sys.executable, "-c", "import signal; signal.pause()"]
    subprocess.Popen([*command, f"--data-dir={path}"], cwd=path, process_group=0)
    print(flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def path(tmp_path):
    """Return an empty directory, or skip the test if nothing can be mounted there."""
    if missing := missing_requirement("ext4"):
        pytest.skip(f"needs {missing}")
    (tmp_path / "volume").mkdir()
    probe = ["unshare", "--mount", "mount", "-t", "tmpfs", "probe", tmp_path / "volume"]
    if subprocess.run(probe, capture_output=True).returncode:
        pytest.skip("this system allows no mounts")
    return (tmp_path / "volume").resolve()


def loop_device(path):
    return Path("/sys/block", Path(mount_of(path).source).name)


def mounts_below(directory):
    return [mount for mount in mounts() if mount.path.is_relative_to(directory)]


@pytest.mark.slow
@pytest.mark.parametrize("file_system", ["ext4", "xfs"])
def test_volume_stores_data_and_vanishes(path, file_system):
    """Data comes back from the device, and nothing is left afterwards."""
    if missing := missing_requirement(file_system):
        pytest.skip(f"needs {missing}")
    data = os.urandom(300_000)
    with delayed_volume(path, file_system, 0.0001):
        assert mount_of(path).kind == file_system
        with (path / "file").open("wb+", buffering=0) as file:
            file.write(data)
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        assert (path / "file").read_bytes() == data
    assert not mounts_below(path.parent)
    assert list(path.parent.rglob("*")) == [path]


@pytest.mark.slow
@pytest.mark.sample("benchmark-SIGKILL")
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGKILL"])
@pytest.mark.parametrize("victim", ["benchmark", "keeper"])
def test_signal_leaves_nothing_behind(path, victim, name):
    """The mount, its device and a member that still uses it are all removed."""
    command = [sys.executable, "-c", HOLDER, path]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=REPOSITORY, stdin=pipe, stdout=pipe) as holder:
        assert holder.stdout.readline()
        device = loop_device(path)
        attached = (device / "diskseq").read_text()
        children = psutil.Process(holder.pid).children()
        (keeper,) = (child for child in children if "-m" in child.cmdline())
        os.kill(keeper.pid if victim == "keeper" else holder.pid, signal.Signals[name])
    wait_for("the children", lambda: not any(map(is_alive, children)))
    assert not mounts_below(path.parent)
    # The number changes when a file is detached, even if another takes its place.
    wait_for("the device", lambda: (device / "diskseq").read_text() != attached)
    assert list(path.parent.rglob("*")) == [path]


def is_alive(process):
    with suppress(psutil.NoSuchProcess):
        return process.status() != psutil.STATUS_ZOMBIE
    return False


@pytest.mark.slow
def test_failed_mount_leaves_nothing_behind(path):
    """The error of the last step is reported, and the earlier steps are undone."""
    path.rmdir()
    with (
        pytest.raises(MeasurementError, match=r"cannot mount ext4: mount: "),
        delayed_volume(path, "ext4", 0),
    ):
        pass
    assert not mounts_below(path.parent)
    assert not list(path.parent.iterdir())


def test_only_writes_are_delayed(tmp_path, monkeypatch):
    """A write waits for the delay, and a read does not."""
    delays = []
    monkeypatch.setattr(delayed_file, "QUEUE_DEPTH", 0)
    monkeypatch.setattr(delayed_file, "sleep", delays.append)
    transfer = delayed_file._TRANSFER.pack(2, 4)
    with (tmp_path / "image").open("wb+") as image:
        file = delayed_file.DelayedFile(-1, image.fileno(), 0.7)
        file._handle(delayed_file.Opcode.WRITE, memoryview(transfer + b"data"))
        response = file._handle(delayed_file.Opcode.READ, memoryview(transfer))
    assert (response, delays) == ((0, b"data"), [0.7])


@pytest.mark.slow
@pytest.mark.long
def test_suite_measures_on_the_volume(path, monkeypatch):
    """A server's writes are timed, and its volume is removed."""
    monkeypatch.setattr(comparisons, "FLUSH_WAIT_S", 0)
    monkeypatch.setattr(slow_volume, "SMALL_WRITES", 5)
    (bench, _), *_ = slow_volume.suite((), True, 0.1)
    (result,) = run(bench, path, LMDB)
    assert not result.problem
    assert result.values(bench.comparison.decided_by)
    assert not mounts_below(path)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize(("shares_volume", "count"), [(True, 1), (False, 3)])
def test_volumes_of_a_cluster(path, monkeypatch, shares_volume, count):
    """Its members share a volume, or each has its own."""
    monkeypatch.setattr(comparisons, "FLUSH_WAIT_S", 0)
    bench = slow_volume.SlowVolumeBenchmark(
        "three", "ext4", 0, 1, 50, CLUSTER, shares_volume=shares_volume
    )
    directory = path / "cluster"
    try:
        bench.set_up(LMDB, directory)
        devices = {mount_of(directory / f"m{number}").source for number in range(3)}
    finally:
        bench.tear_down(LMDB)
    assert len(devices) == count
    assert not mounts_below(path)


@pytest.mark.slow
def test_suite_names_what_is_missing(tmp_path, monkeypatch, capsys):
    """Without root, it measures nothing and fails."""
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    arguments = ["--only=xfs", f"--out={tmp_path}/out"]
    assert slow_volume.command(arguments, standalone_mode=False) == 1
    assert "needs Linux, and root" in capsys.readouterr().out
