"""``python -m revstore_bench.budget``: break down a request's CPU time by stage.

A single server handles 1000 concurrent puts, then 1000 concurrent linearizable gets.
Each workload runs twice:

1. A coarse run measures the CPU time of event loop callbacks, socket writes and each
   group of threads. It instruments few calls, so its overhead is negligible.
2. A fine run measures each stage's wall-clock time. Its overhead is high, so it is only
   used to apportion the coarse run's CPU time.

The stages therefore add up to real CPU time; GIL contention only skews the split.
"""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import click
import msgspec

from revstore_bench import tables
from revstore_bench.budget_server import HANDLERS, PATH, STAGES, WRITE, StageTimes
from revstore_bench.comparisons import FLUSH_WAIT_S
from revstore_bench.measure import Task, fill
from revstore_bench.operations import Generator
from revstore_bench.processes import run_in_process
from revstore_bench.remote import Clients, make_request
from revstore_bench.servers import BenchCluster
from revstore_bench.subjects import Subject
from revstore_bench.workload import Workload


def _breakdown(coarse: StageTimes, fine: StageTimes) -> dict[str, float]:
    handlers_us, write_us = coarse.sections_us[HANDLERS], coarse.sections_us[WRITE]
    scale = handlers_us / (sum(fine.sections_us.values()) - fine.sections_us[WRITE])
    times_us = {stage: fine.sections_us.get(stage, 0.0) * scale for stage in STAGES}
    times_us |= {
        WRITE: write_us,
        "event loop and sockets": max(0.0, coarse.loop_us - handlers_us - write_us),
        "WAL thread: write and sync": coarse.log_us,
        "backend threads": max(0.0, coarse.flush_us),
    }
    times_us["total"] = sum(times_us.values())
    times_us["  of which event loop system time"] = coarse.loop_system_us
    return times_us


def _run(mode: str, calls: int, flags: Sequence[str], root: Path) -> list[StageTimes]:
    """Return the server's timings for the put and get workloads."""
    server = [sys.executable, "-m", "revstore_bench.budget_server", mode]
    subject, times = Subject("revstore", "lmdb"), []
    with closing(
        BenchCluster(subject, root / mode, flags=flags, server=server)
    ) as cluster:
        (member,) = cluster.members
        for kind in ("put", "get"):
            load = Workload(mix={kind: 1.0}, value_bytes=100, clients=1000)
            run_in_process(fill, Task(subject, load, root, member.port))
            requests = [make_request(op, 1, 0) for op in Generator(load).take(calls)]
            with closing(Clients(member.port, load.clients)) as clients:
                # Keep the flush of earlier writes out of the measurement.
                time.sleep(FLUSH_WAIT_S)
                member.request(PATH)
                clients.run(requests)
                time.sleep(FLUSH_WAIT_S if mode == "coarse" else 0)
                times.append(msgspec.json.decode(member.request(PATH), type=StageTimes))
    return times


@click.command(help=__doc__)
@click.option("--calls", default=30_000, show_default=True)
@click.option("--flag", "flags", multiple=True, help="Flag to pass to revstore serve.")
def main(calls: int, flags: tuple[str, ...]) -> None:
    with tempfile.TemporaryDirectory(prefix="revstore-bench-") as path:
        runs = [_run(mode, calls, flags, Path(path)) for mode in ("coarse", "fine")]
    put, get = map(_breakdown, *runs)
    rows = [[s, f"{put[s] / calls:.2f}", f"{get[s] / calls:.2f}"] for s in put]
    click.echo(tables.plain([["CPU time per call, us", "put", "get"], *rows]))


if __name__ == "__main__":
    main()
