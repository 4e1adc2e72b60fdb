"""Measures ``revstore ctl du``: its memory at two sizes, and its effect on other clients.

    python -m revstore_bench.disk_usage [--keys N]

Every key has a prefix of its own, and every tenth key has an old version.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile

import click

import revstore
from revstore_bench.processes import MeasurementError, PeakMemory
from revstore_bench.servers import BenchCluster
from revstore_bench.subjects import Subject

BATCH_KEYS = 1000
VALUE = b"v" * 100
BASELINE_S = 2.0
PAUSE_S = 0.002
"""Time between the other client's requests."""


@click.command()
@click.option("--keys", default=1_000_000, help="Measure this many, and a tenth of it.")
def main(keys: int) -> None:
    """Measure the time and memory of du, and another client's latency meanwhile."""
    with TemporaryDirectory() as name:
        flags = [f"--max-txn-ops={BATCH_KEYS}"]
        with closing(
            BenchCluster(Subject("lmdb", "lmdb"), Path(name), flags=flags)
        ) as cluster:
            url = f"http://127.0.0.1:{cluster.leader().port}"
            with revstore.connect(url, timeout_s=60) as client:
                for start, end in ((0, keys // 10), (keys // 10, keys)):
                    _fill(client, range(start, end))
                    _measure(client, url, end)


def _fill(client: revstore.Client, numbers: range) -> None:
    for written in (numbers, numbers[::10]):
        for start in range(0, len(written), BATCH_KEYS):
            batch = written[start : start + BATCH_KEYS]
            client.put_many([(b"/app/%09d/state" % number, VALUE) for number in batch])


def _measure(client: revstore.Client, url: str, keys: int) -> None:
    deadline = time.monotonic() + BASELINE_S
    alone = _latency(client, lambda: time.monotonic() < deadline)
    command = [sys.executable, "-m", "revstore", "ctl", "du", "/app/", "-w", "json"]
    started = time.monotonic()
    with TemporaryFile() as out:
        with (
            subprocess.Popen([*command, f"--endpoints={url}"], stdout=out) as du,
            PeakMemory([du.pid]) as memory,
        ):
            meanwhile = _latency(client, lambda: du.poll() is None)
        out.seek(0)
        if du.returncode or json.load(out)["tree"]["keys"] != keys:
            raise MeasurementError(f"du did not find {keys} keys")
    seconds = time.monotonic() - started
    click.echo(f"{keys:,} keys: {seconds:.1f} s, peak memory {memory.peak_mb:.0f} MB")
    click.echo(f"  another client, alone:     {alone}")
    click.echo(f"  another client, meanwhile: {meanwhile}")


def _latency(client: revstore.Client, keep_going: Callable[[], bool]) -> str:
    """Alternate puts and gets, and describe their latency."""
    samples: list[float] = []
    while not samples or keep_going():
        started = time.perf_counter()
        if len(samples) % 2:
            client.get("other")
        else:
            client.put("other", VALUE)
        samples.append(1000 * (time.perf_counter() - started))
        time.sleep(PAUSE_S)
    samples.sort()
    median, p99 = (samples[int(len(samples) * share)] for share in (0.5, 0.99))
    return f"median {median:.1f} ms, p99 {p99:.1f} ms, worst {samples[-1]:.1f} ms"


if __name__ == "__main__":
    main()
