"""A limited disk is limited, for each member alone, or the command says why not."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from itertools import product
from pathlib import Path

import psutil
import pytest

from revstore.cli.main import main
from revstore.errors import UsageError
from revstore_bench import cache_limit, cgroups, devices, measure, mounts, volumes
from revstore_bench.aged import AgedBenchmark
from revstore_bench.devices import Traffic
from revstore_bench.disks import CLOUD, LOCAL, Disk, parse_disk
from revstore_bench.results import load
from revstore_bench.rounds import Round
from revstore_bench.subjects import LEVELS, Subject
from revstore_bench.volumes import Volume, open_volumes
from revstore_bench.workload import Workload
from tests.support.bench import LMDB, run
from tests.support.etcd import needs_etcd

pytestmark = pytest.mark.skipif(not psutil.LINUX, reason="needs Linux")

PUTS = Workload(name="puts", mix={"put": 1}, keys=100, clients=1)


@pytest.mark.parametrize(
    ("iops", "bytes_per_s"),
    list(product([0, 10, 3000, 256_000], [0, 10**5, 4 * 10**9])),
)
def test_limits_are_parsed_in_any_order(iops, bytes_per_s):
    """Either limit may be left out."""
    disk = Disk(iops, bytes_per_s)
    parts = [f"{iops}iops"] * bool(iops) + [f"{bytes_per_s}B/s"] * bool(bytes_per_s)
    for text in (",".join(parts), ", ".join(reversed(parts))):
        assert parse_disk(text or " Local") == disk


@pytest.mark.parametrize(
    ("text", "disk"),
    [
        ("cloud", CLOUD),
        ("3000iops,125MB/s", CLOUD),
        ("6000iops,250MB/s", Disk(6000, 250_000_000)),
        ("500iops", Disk(iops=500)),
        ("60MB/s", Disk(bytes_per_s=60_000_000)),
    ],
)
def test_the_manuals_forms_are_parsed(text, disk):
    """These are in docs/benchmarks.md, and in the help."""
    assert parse_disk(text) == disk


@pytest.mark.parametrize(
    "text",
    [
        *("", "gp9", "3000", "0iops", "-5iops", "3.000iops", "10iops,20iops"),
        *("125MB", "125Mb/s", "125M/s", "1B/s", "local,cloud", "3000iops,"),
        *("3000,125MB/s", "3,000iops", "1,250MB/s", str(CLOUD)),
    ],
)
def test_an_unclear_disk_is_refused(text):
    """A guess would put a wrong label on the results."""
    with pytest.raises(UsageError, match="3000iops,125MB/s"):
        parse_disk(text)


def mount_table(monkeypatch, tmp_path, *lines):
    (tmp_path / "mountinfo").write_text("".join(f"1 1 0:0 {line}\n" for line in lines))
    monkeypatch.setattr(mounts, "MOUNTINFO", tmp_path / "mountinfo")


@pytest.mark.parametrize(
    ("memberships", "expected"),
    [
        ("0::/user/a:b", "/v 2/user/a:b"),
        (f"0::/user/{cgroups.LEAF}", "/v 2/user"),
        ("3:cpu,blkio:/docker/1/job\n0::/", "/v1/job"),
        ("4:memory:/m\n0::/hybrid", "/v 2/hybrid"),
        ("3:blkio:/elsewhere\n0::/", None),
        ("4:memory:/m", None),
    ],
)
def test_groups_are_created_below_the_own_one(
    memberships, expected, tmp_path, monkeypatch
):
    """It is found in either version, also where only a part is mounted."""
    mount_table(
        monkeypatch,
        tmp_path,
        "/ /memory rw - cgroup cgroup rw,memory",
        "/docker/1 /v1 rw shared:1 - cgroup cgroup rw,cpu,blkio",
        r"/ /v\0402 rw - cgroup2 cgroup2 rw",
    )
    (tmp_path / "cgroup").write_text(memberships)
    monkeypatch.setattr(cgroups, "MEMBERSHIPS", tmp_path / "cgroup")
    if expected:
        assert cgroups.parent("blkio") == Path(expected)
    else:
        with pytest.raises(OSError, match="no cgroup hierarchy"):
            cgroups.parent("blkio")


@pytest.mark.parametrize("is_partition", [False, True])
@pytest.mark.parametrize(
    "stat", ["1 0 0 0 30 0 8 0 0 0 0", "1 0 0 0 37 0 8" + " 0" * 8 + " 7 0"]
)
def test_the_whole_disk_is_counted(is_partition, stat, tmp_path, monkeypatch):
    """A partition leads to its disk, whose flushes are no writes, on any kernel."""
    number = tmp_path.stat().st_dev
    own = f"{os.major(number)}:{os.minor(number)}"
    whole = "999:0" if is_partition else own
    (disk := tmp_path / "sda").mkdir()
    (disk / "dev").write_text(f"{whole}\n")
    (disk / "stat").write_text(stat)
    (tmp_path / whole).symlink_to(disk)
    if is_partition:
        (disk / "sda1").mkdir()
        (disk / "sda1/partition").write_text("1")
        (tmp_path / own).symlink_to(disk / "sda1")
    monkeypatch.setattr(devices, "BLOCK_DEVICES", tmp_path)
    assert devices.find_device(tmp_path) == whole
    assert devices.written(whole) == Traffic(30, 4096)


@pytest.fixture
def version_2(tmp_path):
    """The files of a delegated group that holds only this process."""
    files = {
        "cgroup.controllers": "cpu io memory",
        "cgroup.subtree_control": "",
        "cgroup.type": "domain",
        "cgroup.procs": f"{os.getpid()}\n",
        "memory.max": "max",
        "io.stat": "7:1 8:0 wbytes=2 rios=3 wios=4\n8:16 wbytes=9 wios=9\n7:0 \n",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    return tmp_path


def test_version_2_has_its_own_files(version_2):
    """One line sets or lifts all limits, and only the volume's device is counted."""
    volume = Volume(version_2, "8:0")
    for disk, iops, rate in [(CLOUD, 3000, 125_000_000), (LOCAL, "max", "max")]:
        volume.limit(disk)
        line = f"8:0 riops={iops} wiops={iops} rbps={rate} wbps={rate}"
        assert (version_2 / "io.max").read_text() == line
    assert volume.written() == Traffic(4, 2)
    for idle in ("7:0", "7:1"):
        assert Volume(version_2, idle).written() == Traffic()


def test_a_small_cache_stays_on_its_volume_in_version_2(version_2):
    """A group of its own would take the process out of the throttle."""
    (version_2 / "memory.stat").write_text("anon 100\n")
    limit = cache_limit.create_limit(23, version_2, version_2)
    with limit.enforced():
        pass  # Meanwhile, a thread rewrites the file.
    assert (version_2 / "memory.max").read_text() == "123"
    limit.close()
    assert (version_2 / "memory.max").read_text() == "max"


def test_version_2_needs_the_group_for_itself(version_2, monkeypatch):
    """The benchmark steps aside and returns, and never moves another program."""
    control = version_2 / "cgroup.subtree_control"
    moves = []
    monkeypatch.setattr(
        cgroups, "_move_all", lambda _, to: moves.append((to, control.read_text()))
    )
    with cgroups.controllers_enabled(version_2, {"io", "memory", "absent"}):
        assert control.read_text() == "+io +memory"
    assert moves == [(version_2 / cgroups.LEAF, ""), (version_2, "-io -memory")]
    assert not (version_2 / cgroups.LEAF).exists()

    (version_2 / "cgroup.procs").write_text(f"{os.getpid()}\n{os.getppid()}\n")
    shared = pytest.raises(OSError, match="other programs share")
    with shared, cgroups.controllers_enabled(version_2, {"io"}):
        pass
    assert len(moves) == 2


@pytest.mark.parametrize(
    "command", ["compare lmdb", "sweep lmdb", "advise --workload queue"]
)
@pytest.mark.parametrize(
    ("device", "remedy"), [(None, "ext4 or XFS"), ("8:0", "run it as root")]
)
def test_no_run_without_its_limit(
    command, device, remedy, tmp_path, monkeypatch, capsys
):
    """Nothing is measured, and the error says what to do."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(cgroups, "MEMBERSHIPS", tmp_path / "absent")
    monkeypatch.setattr(volumes, "find_device", lambda directory: device)
    assert main(["bench", *command.split(), "--disk=cloud"]) == 2
    output, errors = capsys.readouterr()
    assert remedy in errors
    assert not output
    assert not any(tmp_path.iterdir())


@pytest.fixture
def real_volumes(tmp_path):
    try:
        with open_volumes([CLOUD], tmp_path) as opened:
            yield opened
    except UsageError as exc:
        pytest.skip(str(exc))


@pytest.mark.slow
def test_a_file_system_that_bypasses_the_throttle_is_refused(
    real_volumes, tmp_path, monkeypatch
):
    """The probe's writes must appear in its group."""
    monkeypatch.setattr(volumes, "PROBE", "pass")
    with pytest.raises(UsageError, match="bypass"), open_volumes([CLOUD], tmp_path):
        pass


@pytest.mark.slow
@pytest.mark.sample("embedded-*", "cluster-lmdb")
@pytest.mark.parametrize(
    ("level", "backend"),
    [
        ("embedded", "rocksdb"),
        ("server", "rocksdb"),
        ("cluster", "lmdb"),
        pytest.param("cluster", "etcd", marks=needs_etcd),
    ],
)
def test_each_member_is_limited_after_ageing(
    level, backend, real_volumes, tmp_path, monkeypatch
):
    """A put needs a request, so the limit bounds the rate, however fast the disk is."""
    disk = Disk(iops=200)
    seen = []
    limit = Volume.limit

    def spy(volume, disk):
        seen.append((disk, volume.written().requests, cgroups._members(volume.group)))
        limit(volume, disk)

    monkeypatch.setattr(Volume, "limit", spy)
    bench = AgedBenchmark(PUTS, level, disk, real_volumes)
    bench.sample_min_s = bench.sample_max_s = 0.3
    bench.choose_round = lambda number, seconds: Round(seconds, counts_writes=True)
    subject = Subject(backend, backend, {"backend-batch-interval": "100ms"})
    (result,) = run(bench, tmp_path, subject)
    assert not result.problem
    assert result.comparison.disk == "200 IOPS"
    assert max(result.values("rate")) <= disk.iops
    applied = [(aged, pids) for each, aged, pids in seen if each == disk]
    assert len(applied) == max(1, LEVELS[level])
    assert all(aged > 0 for aged, _ in applied)
    assert all(len(pids) == (level != "embedded") for _, pids in applied)
    assert seen[-1][0] == LOCAL


def test_the_busiest_member_bounds_the_rate():
    """Deferred writes take their time, and a member that escaped its limit is an error."""
    put = measure.Operation("put", pairs=((b"k", b"v"),))
    task = measure.Task(LMDB, PUTS, Path(), operations=[put], disk=CLOUD)
    assert measure._throttled_s(task, [Traffic(3000), Traffic(6000)]) == 2
    with pytest.raises(measure.MeasurementError, match="did not pass"):
        measure._throttled_s(task, [Traffic(0), Traffic(6000)])


@pytest.mark.slow
@pytest.mark.sample("server-*")
@pytest.mark.parametrize(
    ("level", "number"), [("server", signal.SIGINT), ("embedded", signal.SIGTERM)]
)
def test_an_interrupted_run_leaves_no_group(level, number, real_volumes, tmp_path):
    """Its processes end, and its results name the disk."""
    command = f"bench compare lmdb --workload ycsb-a --disk cloud --as {level}"
    with subprocess.Popen(
        [sys.executable, "-m", "revstore", *command.split(), f"--directory={tmp_path}"],
        cwd=tmp_path,
    ) as process:
        while not any(tmp_path.glob("revstore-bench-*/*/lmdb/**/*wal*")):
            assert process.poll() is None
        children = psutil.Process(process.pid).children(recursive=True)
        groups = [
            group
            for group in cgroups.parent("blkio").glob(f"{cgroups.PREFIX}*")
            if cgroups._members(group) & {child.pid for child in children}
        ]
        process.send_signal(number)
    assert groups
    assert not any(map(Path.exists, groups))
    (result,) = load([tmp_path / "results.parquet"]).results
    assert result.comparison.disk == str(CLOUD)


@pytest.mark.slow
def test_an_error_leaves_no_group(real_volumes, tmp_path):
    """A process that is still in a volume is killed."""
    with suppress(KeyError), open_volumes([CLOUD], tmp_path) as opened:
        group = opened.create().group
        process = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
        cgroups.add(group, process.pid)
        raise KeyError
    process.communicate()
    assert (process.returncode, group.exists()) == (-signal.SIGKILL, False)
