"""Measures the archive: its cost for puts, its lag, and restores of two sizes.

    python -m revstore_bench.archive [--only puts|restore] [--megabytes N]

The archive is a local directory. The puts need etcd's ``benchmark`` tool on the path.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import click
import psutil

import revstore
from revstore_bench.servers import BenchCluster, BenchServer, wait_for
from revstore_bench.subjects import Subject

PUTS = 20_000
STEADY_RATE = 2_000
ROUNDS = 5
VALUE_BYTES = 100_000
POLL_S = 0.1


@click.command()
@click.option("--only", type=click.Choice(["puts", "restore"]))
@click.option("--megabytes", default=1000, help="Restore this size and ten times it.")
def main(only: str | None, megabytes: int) -> None:
    """Measure the cost of archiving, the lag and the restore."""
    if only != "restore":
        with TemporaryDirectory() as directory:
            _compare_puts(Path(directory))
    for size in () if only == "puts" else (megabytes, 10 * megabytes):
        with TemporaryDirectory() as directory:
            _measure_restore(Path(directory), size)


def _compare_puts(directory: Path) -> None:
    subject, flags = Subject("lmdb", "lmdb"), [f"--archive=file://{directory}/archive"]
    with (
        closing(BenchCluster(subject, directory / "plain")) as plain,
        closing(BenchCluster(subject, directory / "archived", flags=flags)) as archived,
    ):
        rounds = [(_put(plain), _put(archived)) for _ in range(ROUNDS + 1)][1:]
        for column, unit in enumerate(("puts/s", "CPU microseconds per put")):
            without, with_archive = (
                median(each[side][column] for each in rounds) for side in (0, 1)
            )
            ratio = median(b[column] / a[column] for a, b in rounds)
            click.echo(
                f"{unit}: {without:.0f} without, {with_archive:.0f} with; "
                f"median ratio {ratio:.2f}"
            )
        member, lags = archived.leader(), []
        with _load(member, f"--rate={STEADY_RATE}") as load:
            while load.poll() is None:
                lags.append(_lag_s(member))
                time.sleep(POLL_S)
        click.echo(
            f"lag at {STEADY_RATE} puts/s: median {median(lags):.2f} s, "
            f"maximum {max(lags):.2f} s"
        )


def _load(member: BenchServer, *flags: str) -> subprocess.Popen[bytes]:
    command = f"benchmark --endpoints=127.0.0.1:{member.port} --clients=200 put"
    sizes = f"--key-size=32 --val-size=256 --key-space-size={PUTS} --total={PUTS}"
    arguments = [*command.split(), *sizes.split(), *flags]
    return subprocess.Popen(
        arguments, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )


def _put(cluster: BenchCluster) -> tuple[float, float]:
    """Return the rate, and the server's CPU time per put, including the upload."""
    member, process = cluster.leader(), psutil.Process(cluster.leader().pid)
    cpu_s, started_at = sum(process.cpu_times()[:2]), time.monotonic()
    if _load(member).wait():
        raise click.ClickException("the benchmark tool has failed")
    elapsed_s = time.monotonic() - started_at
    time.sleep(1.5)  # Both servers flush, and one uploads.
    wait_for("the upload", lambda: not _lag_s(member) or None, POLL_S)
    return PUTS / elapsed_s, (sum(process.cpu_times()[:2]) - cpu_s) / PUTS * 1e6


def _lag_s(member: BenchServer) -> float:
    name = b"revstore_archive_lag_seconds "
    with closing(HTTPConnection("127.0.0.1", member.port)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().splitlines()
    return sum(float(line[len(name) :]) for line in lines if line.startswith(name))


def _measure_restore(directory: Path, megabytes: int) -> None:
    """Restore random values, of which four fifths are in the base backup."""
    url, count = f"file://{directory}/archive", megabytes * 10**6 // VALUE_BYTES
    in_base = count * 4 // 5
    for numbers, archive in ((range(in_base), None), (range(in_base, count), url)):
        patience = "1h" if archive else None
        with revstore.open(
            directory / "data", archive=archive, archive_close_timeout=patience
        ) as store:
            for start in numbers[::10]:
                keys = range(start, min(start + 10, numbers.stop))
                store.put_many([(f"{n:09}", os.urandom(VALUE_BYTES)) for n in keys])
    command = [sys.executable, "-m", "revstore"]
    listing = subprocess.check_output([*command, "archive", "list", url, "--json"])
    bases = sum(row["bases"] for row in json.loads(listing))
    started_at, before, peak = time.monotonic(), os.times(), 0
    command += ["restore", url, f"--data-dir={directory}/restored"]
    with psutil.Popen(command, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            with suppress(psutil.Error):
                memory = process.memory_info()
                # Pages of mapped files are a cache, which the kernel can drop.
                peak = max(peak, memory.rss - getattr(memory, "shared", 0))
            time.sleep(POLL_S)
    if process.returncode:
        raise click.ClickException("the restore has failed")
    cpu_s = sum(os.times()[2:4]) - sum(before[2:4])
    click.echo(
        f"restore of {megabytes} MB from {bases} base(s): "
        f"{time.monotonic() - started_at:.0f} s, {cpu_s:.1f} CPU s, "
        f"{peak / 1e6:.0f} MB of memory"
    )


if __name__ == "__main__":
    main()
