"""The suite that compares two installations, on LMDB; ``python -m`` runs it too."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from subprocess import PIPE, Popen

import click

from revstore_bench.comparisons import LoadsBenchmark
from revstore_bench.measure import Sample
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.servers import disk_mb
from revstore_bench.shapes import ShapesBenchmark, ToolLoad
from revstore_bench.subjects import EMBEDDED, SERVER, Subject
from revstore_bench.suites import POSITIVE, suite_command
from revstore_bench.tables import Target

WORKER = """
import random, sys, time, revstore
random.seed(1)
new_keys = lambda count: [b"/k/%029d" % random.getrandbits(60) for _ in range(count)]
store, keys, value = revstore.open(sys.argv[1]), new_keys(20_000), bytes(256)
def put_all(keys):
    for start in range(0, len(keys), 100):
        store.put_many([(key, value) for key in keys[start : start + 100]])
def put(keys):
    for key in keys:
        store.put(key, value)
def get(keys):
    for key in keys:
        store.get(key)
def renew():
    put(keys[:1])
    store.sync()
    return 10_000
loads = {
    "get": (get, lambda: random.sample(keys, 5000)),
    "get a missing key": (get, lambda: new_keys(2000)),
    "range": (lambda limit: list(store.range(limit=limit)), lambda: 10_000),
    "range after a flush": (lambda limit: list(store.range(limit=limit)), renew),
    "put": (put, lambda: new_keys(50) + random.sample(keys, 50)),
    "put_many": (put_all, lambda: new_keys(1000) + random.sample(keys, 1000)),
}
put_all(keys)
store.sync()
for line in sys.stdin:
    run, make = loads[line.strip()]
    argument, start = make(), time.process_time()
    run(argument)
    store.sync()
    print(time.process_time() - start, flush=True)
store.close()
"""
"""Runs in the other installation too, so it uses only the first release's library."""
PUTS = "put --key-size 32 --val-size 256 --key-space-size 20000"
SERVER_LOADS = {
    "put": ToolLoad(f"{PUTS} --clients 200", 20_000),
    "get": ToolLoad("range key --clients 200", 30_000, writes=False),
    # The end is the byte 0xff, so the range has nearly all keys.
    "range": ToolLoad("range \x01 \udcff", 100, writes=False),
}


def suite(
    flags: tuple[str, ...], small: bool, other_python: str, mode: str, rounds: int
) -> list[Entry]:
    """Compare CPU time and disk use with the revstore of OTHER_PYTHON."""
    subjects = [
        Subject(name, "lmdb", extra_flags=flags, program=(python, "-m", "revstore"))
        for name, python in (("this", sys.executable), ("other", other_python))
    ]
    bench: LoadsBenchmark = Embedded(Comparison(mode, mode, mode, "cpu_s during put"))
    if mode == SERVER:
        bench = ShapesBenchmark(mode, mode, SERVER_LOADS, 0.1 if small else 1)
    bench.rounds_max = rounds
    return [(bench, subjects)]


class Embedded(LoadsBenchmark):
    """Runs ``WORKER`` in each installation."""

    loads = re.findall(r'^    "(.*?)": ', WORKER, re.M)

    def __init__(self, comparison: Comparison) -> None:
        super().__init__(comparison)
        self._workers: dict[str, tuple[Popen[str], Path]] = {}

    def set_up(self, subject: Subject, directory: Path) -> None:
        command = [subject.program[0], "-c", WORKER, str(directory)]
        worker = Popen(command, stdin=PIPE, stdout=PIPE, text=True, bufsize=1)
        self._workers[subject.name] = worker, directory

    def run_load(self, subject: Subject, load: str) -> Sample:
        worker, _ = self._workers[subject.name]
        assert worker.stdin and worker.stdout  # noqa: PT018
        worker.stdin.write(f"{load}\n")
        return {"cpu_s": float(worker.stdout.readline())}

    def tear_down(self, subject: Subject) -> Sample:
        worker, directory = self._workers[subject.name]
        worker.communicate()
        return {"disk_mb": disk_mb(directory)}


command = suite_command(
    "against-release",
    suite,
    click.argument("other_python"),
    click.argument("mode", type=click.Choice([EMBEDDED, SERVER])),
    click.argument("rounds", type=POSITIVE, default=9),
    targets=[Target(mode, "disk_mb", at_most=1.1) for mode in (EMBEDDED, SERVER)],
)

if __name__ == "__main__":
    command()
