"""``python -m revstore_bench.budget``: processor time of each stage of a request.

A single-member server handles 1000 concurrent puts, then 1000 concurrent linearizable
gets. Each load runs twice:

1. A coarse run measures the processor time of all event loop callbacks, with socket
   writes separate, and that of the event loop, the WAL thread and the flush threads.
2. A fine run measures each stage by wall-clock time. It only gives the ratio of the
   stages, by which the processor time of the coarse run is divided.

So the stages add up to real processor time. Waiting for the interpreter lock, which can
hit any stage, only affects their ratio.
"""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import click
import msgspec

from revstore_bench import tables
from revstore_bench.budget_server import HANDLERS, PATH, STAGES, WRITE, StageTimes
from revstore_bench.measure import Task, fill
from revstore_bench.operations import Generator
from revstore_bench.processes import run_in_process
from revstore_bench.remote import Clients, make_request
from revstore_bench.servers import Cluster
from revstore_bench.subjects import Subject
from revstore_bench.workload import Workload

SETTLE_S = 2.0
"""Longer than the interval at which the backend is flushed."""


def measure(
    calls: int, flags: Sequence[str], directory: Path
) -> dict[str, list[float]]:
    """Return microseconds per call for each part of a put and of a get."""
    coarse = _run("coarse", calls, flags, directory)
    fine = _run("fine", calls, flags, directory)
    budget: dict[str, list[float]] = {}
    for kind, total in coarse.items():
        sections = dict(fine[kind].sections_us)
        sections.pop(WRITE)
        handlers_us, write_us = (total.sections_us[s] for s in (HANDLERS, WRITE))
        scale = handlers_us / sum(sections.values())
        stages_us = {stage: sections.get(stage, 0.0) * scale for stage in STAGES}
        stages_us[WRITE] = write_us
        stages_us["event loop and sockets"] = max(
            0.0, total.loop_us - handlers_us - write_us
        )
        stages_us["WAL: write and sync (own thread)"] = total.log_us
        stages_us["backend (own thread)"] = total.flush_us
        stages_us["total"] = sum(stages_us.values())
        stages_us["  of which the event loop spent in the kernel"] = (
            total.loop_system_us
        )
        for name, time_us in stages_us.items():
            budget.setdefault(name, []).append(time_us / calls)
    return budget


def _run(
    kind: str, calls: int, flags: Sequence[str], directory: Path
) -> dict[str, StageTimes]:
    """Return what the server reports after each load."""
    meter = [sys.executable, "-m", "revstore_bench.budget_server", kind]
    subject = Subject("revstore", "lmdb", more_flags=tuple(flags))
    times = {}
    with Cluster(subject, directory / kind, server=meter) as cluster:
        port = cluster.members[0].port
        for operation in ("put", "get"):
            load = Workload(mix={operation: 1.0}, value_bytes=100, clients=1000)
            task = Task(subject=subject, workload=load, directory=directory, port=port)
            run_in_process(fill, task)
            operations = Generator(load).take(calls)
            clients = Clients(port, load.clients)
            requests = [make_request(operation, 1, 0) for operation in operations]
            with cluster.connect() as connection:
                # Let pending writes be flushed first, so that they are not counted.
                time.sleep(SETTLE_S)
                connection.request(PATH, b"")
                clients.run(requests)
                time.sleep(SETTLE_S if kind == "coarse" else 0)
                response = connection.request(PATH, b"")
                times[operation] = msgspec.json.decode(response, type=StageTimes)
            clients.close()
    return times


@click.command(help=__doc__)
@click.option("--calls", default=30_000, show_default=True)
@click.option("--flag", "flags", multiple=True, help="For revstore serve.")
def main(calls: int, flags: tuple[str, ...]) -> None:
    with tempfile.TemporaryDirectory(prefix="revstore-bench-") as path:
        budget = measure(calls, flags, Path(path))
    rows = [
        [name, *[f"{value:.2f}" for value in values]] for name, values in budget.items()
    ]
    click.echo(tables.plain([["processor time per call, us", "put", "get"], *rows]))


if __name__ == "__main__":
    main()
