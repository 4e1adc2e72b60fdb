"""``python -m tests.benchmarks.mirror``: a large mirror's start, and its lag under load.

It exits with an error if a mirror has understated its lag, or ends unlike its store.
"""

from __future__ import annotations

import multiprocessing
import time
from bisect import bisect_right
from collections.abc import Iterator
from concurrent.futures import Executor, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager
from operator import sub
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

import click
import psutil

import revstore
from tests.support.etcd import start_etcd, tool
from tests.support.server import ServerProcess, start_server

KINDS = ("embedded", "server", "etcd")
VALUE = bytes(100)
LOAD_KEYS = 1000
WRITERS = 2
SAMPLE_S = 0.05

Acknowledgements = list[tuple[int, float]]
"""The revisions of writes, each with the time at which its call returned."""


class Sample(NamedTuple):
    time: float
    lag_s: float
    in_sync: bool
    revision: int


def key(number: int) -> bytes:
    return b"key/%09d" % number


@contextmanager
def open_store(kind: str) -> Iterator[tuple[revstore.Store, Executor, int]]:
    """Yield an empty store, the place where its writers run, and its server's PID."""
    with TemporaryDirectory() as folder:
        data = Path(folder, "data")
        if kind == "embedded":
            store = revstore.open(data, max_txn_ops=LOAD_KEYS)
            with store, ThreadPoolExecutor(WRITERS) as threads:
                yield store, threads, 0
            return
        server: ServerProcess
        if kind == "etcd":
            server = start_etcd(data, binary=tool("etcd"), max_txn_ops=LOAD_KEYS)
        else:
            server = start_server("lmdb", data, max_txn_ops=LOAD_KEYS)
        processes = ProcessPoolExecutor(WRITERS, multiprocessing.get_context("spawn"))
        with server, revstore.connect(server.url, timeout_s=60) as client, processes:
            yield client, processes, server.pid


def start_mirror(store: revstore.Store, keys: int, server_pid: int) -> revstore.Mirror:
    """Mirror the first keys, and print what that has cost."""

    def read_clocks() -> tuple[float, float, float]:
        server_s = sum(psutil.Process(server_pid).cpu_times()[:2]) if server_pid else 0
        return time.monotonic(), time.process_time(), server_s

    before = read_clocks()
    mirror = store.mirror(end=key(keys))
    wall_s, own_s, server_s = map(sub, read_clocks(), before)
    assert len(mirror.snapshot()) == keys
    click.echo(
        f"  start with {keys:>9,} keys: {wall_s:5.2f} s; CPU for each key: "
        f"{own_s / keys * 1e6:.1f} us here, {server_s / keys * 1e6:.1f} us in a server"
    )
    return mirror


def write(
    store: revstore.Store, keys: int, batch: int, seconds: float
) -> Acknowledgements:
    random = Random()
    acknowledged: Acknowledgements = []
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pairs = dict.fromkeys(map(key, random.sample(range(keys), batch)), VALUE)
        acknowledged.append((store.put_many(pairs).revision, time.monotonic()))
    return acknowledged


def true_lag_s(sample: Sample, acknowledged: Acknowledgements) -> float:
    """Return the age of the first acknowledged write that the sample lacks."""
    index = bisect_right(acknowledged, sample.revision, key=lambda write: write[0])
    return max(sample.time - acknowledged[index][1], 0) if acknowledged[index:] else 0


def measure_lag(
    mirror: revstore.Mirror,
    store: revstore.Store,
    writers: Executor,
    batch: int,
    seconds: float,
) -> str:
    keys = len(mirror.snapshot())
    jobs = [writers.submit(write, store, keys, batch, seconds) for _ in range(WRITERS)]
    samples = []
    while not all(job.done() for job in jobs):
        # In this order, a pause between the readings counts in the mirror's favor.
        now = time.monotonic()
        samples.append(Sample(now, mirror.lag_s, mirror.in_sync, mirror.revision))
        time.sleep(SAMPLE_S)
    acknowledged = sorted(write for job in jobs for write in job.result())
    ended_at = time.monotonic()
    mirror.wait()
    catch_up_s = time.monotonic() - ended_at
    lags = [true_lag_s(sample, acknowledged) for sample in samples]
    if any(lag > sample.lag_s for lag, sample in zip(lags, samples, strict=True)):
        raise click.ClickException("the mirror has understated its lag")
    return (
        f"{len(acknowledged) * batch / seconds:>7,.0f} keys/s in writes of {batch:>3}: "
        f"at most {max(lags):.2f} s behind, reported as at most "
        f"{max(sample.lag_s for sample in samples):.2f} s; in sync for "
        f"{sum(sample.in_sync for sample in samples) / len(samples):.0%}; "
        f"caught up in {catch_up_s:.2f} s"
    )


@click.command()
@click.option("--keys", default=1_000_000, show_default=True)
@click.option("--seconds", default=5.0, show_default=True, help="Of each kind of load.")
@click.option("--kind", "kinds", type=click.Choice(KINDS), multiple=True, default=KINDS)
def main(keys: int, seconds: float, kinds: tuple[str, ...]) -> None:
    """Start mirrors of a quarter, a half and all of the keys, and saturate the last."""
    for kind in kinds:
        click.echo(kind)
        with open_store(kind) as (store, writers, server_pid):
            for first in range(0, keys, LOAD_KEYS):
                numbers = range(first, min(first + LOAD_KEYS, keys))
                store.put_many(dict.fromkeys(map(key, numbers), VALUE))
            for size in (keys // 4, keys // 2):
                start_mirror(store, size, server_pid).close()
            with start_mirror(store, keys, server_pid) as mirror:
                mirror.wait()
                for batch in (1, 128):
                    click.echo(
                        f"  {measure_lag(mirror, store, writers, batch, seconds)}"
                    )
                pairs = zip(mirror.snapshot(), store.range(), strict=True)
                if any(ours != theirs for ours, theirs in pairs):
                    raise click.ClickException("the mirror differs from the store")
            click.echo("  the mirror equals the store")


if __name__ == "__main__":
    main()
