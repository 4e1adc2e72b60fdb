"""Compares the CPU time and disk use of this tree with another installation, on LMDB.

    python -m revstore_bench.against_release OTHER_PYTHON {embedded,server} [ROUNDS]

Both run at once and take turns. The result is the median ratio of the rounds. The server
loads need etcd's ``benchmark`` tool on the path.
"""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import psutil

from revstore_bench.servers import free_port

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
PUTS = "put --key-size 32 --val-size 256 --key-space-size 20000 --total 20000"
SERVER_LOADS = {
    "put": f"{PUTS} --clients 200",
    "get": "range key --total 30000 --clients 200",
    # The end is the byte 0xff, so the range has nearly all keys.
    "range": "range \x01 \udcff --total 5",
}
EMBEDDED_LOADS = (
    "get",
    "get a missing key",
    "range",
    "range after a flush",
    "put",
    "put_many",
)
FLUSH_WAIT_S = 2.5

Measure = Callable[[str], float]
"""Runs one round of a load, and returns the store's CPU time."""


def start_embedded(python: str, directory: Path, stack: ExitStack) -> Measure:
    pipe = subprocess.PIPE
    command = [python, "-c", WORKER, str(directory)]
    worker = stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe))

    def measure(load: str) -> float:
        assert worker.stdin
        assert worker.stdout
        worker.stdin.write(f"{load}\n".encode())
        worker.stdin.flush()
        return float(worker.stdout.readline())

    return measure


def free_url() -> str:
    return f"http://127.0.0.1:{free_port()}"


def start_server(python: str, directory: Path, stack: ExitStack) -> Measure:
    url, quiet = free_url(), subprocess.DEVNULL
    command = [python, "-m", "revstore", "serve", f"--data-dir={directory}"]
    command += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    command += [f"--listen-peer-urls={free_url()}"]
    server = stack.enter_context(subprocess.Popen(command, stderr=quiet))
    stack.callback(server.terminate)
    control = ["etcdctl", f"--endpoints={url}", "--command-timeout=60s"]
    subprocess.run([*control, "put", "key", "v" * 256], check=True, stdout=quiet)
    process = psutil.Process(server.pid)

    def measure(load: str) -> float:
        start = sum(process.cpu_times()[:2])
        tool = ["benchmark", f"--endpoints={url}", *SERVER_LOADS[load].split(" ")]
        subprocess.run(tool, check=True, stdout=quiet, stderr=quiet)
        time.sleep(FLUSH_WAIT_S if load == "put" else 0)
        return float(sum(process.cpu_times()[:2]) - start)

    return measure


def main(other: str, mode: str, rounds: str = "9") -> None:
    is_server = mode == "server"
    start = start_server if is_server else start_embedded
    with TemporaryDirectory() as scratch:
        directories = [Path(scratch, name) for name in ("other", "this")]
        with ExitStack() as stack:
            before = start(other, directories[0], stack)
            after = start(sys.executable, directories[1], stack)
            for load in SERVER_LOADS if is_server else EMBEDDED_LOADS:
                samples = [(before(load), after(load)) for _ in range(int(rounds))]
                ratios = sorted(new / old for old, new in samples)
                sys.stdout.write(
                    f"{load}: {median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f}),"
                    f" {median(old for old, _ in samples):.3f} s per round\n"
                )
        old, new = (next(d.rglob("data.mdb")).stat().st_size for d in directories)
        sys.stdout.write(f"disk: {new / old:.3f}\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
