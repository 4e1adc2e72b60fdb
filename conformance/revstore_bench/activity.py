"""Measures what timing and sampling calls cost the event loop, in CPU time.

One server has three service tables: one without timers, one as usual, and one with a
viewer. They take turns of a few milliseconds, and the result is the median ratio.
Samples are limited per second. The viewed table's seconds are counted in its own CPU
time, as on a server that is always busy, so other work on the machine does not matter.
The first second of each load is left out: it has more samples, until the rate is known.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import click
import msgspec
from google.protobuf.wrappers_pb2 import BytesValue

from revstore.activity import monitor
from revstore.activity.reports import INTERVAL_MAX_S, POLL_PATH, MemberReport, Poll
from revstore.api import gate, service
from revstore.cli.main import main as revstore
from revstore.interfaces.transport import Call, CallBatch, Method, MethodKind
from revstore.proto import rpc_pb2
from revstore.replica.replica import Replica
from revstore.server import server
from revstore_bench.connection import Connection
from revstore_bench.processes import MeasurementError
from revstore_bench.servers import BenchCluster
from revstore_bench.subjects import Subject

CPU_PATH = "/bench.Clock/Cpu"
TICK_PATH = "/bench.Clock/Tick"
TABLES = ("untimed", "off", "on")
KEYS = 10_000
SECOND_NS = 10**9
LOADS = {
    "get, batched": ("Range", 256, 1),
    "get, not batched": ("Range", 64, 2),
    "get, one at a time": ("Range", 1, 1),
    "put, batched": ("Put", 256, 1),
}
"""The method, the calls in flight, and the number of paths that they alternate between.
Only adjacent calls with the same path are batched."""


def _untimed(method: Method, replica: Replica, *_: object) -> Method:
    """Replace ``gate.guard`` with its routine check alone."""
    unary, batch, is_routine = method.unary, method.batch, gate._is_routine
    if unary is None or batch is None:
        return method

    def serve(call: Call, message: bytes) -> None:
        if is_routine(replica, call.metadata()):
            unary(call, message)

    def serve_batch(calls: CallBatch, messages: Sequence[bytes]) -> bool:
        return is_routine(replica, calls.metadata()) and batch(calls, messages)

    return msgspec.structs.replace(method, unary=serve, batch=serve_batch)


def _build_tables(replica: Replica, **options: Any) -> service.Services:
    """Return the usual table, plus each of ``TABLES`` under two path prefixes."""
    with patch.object(service, "guard", _untimed):
        untimed = service.build_table(replica)
    tables = [untimed, service.build_table(replica), service.build_table(replica)]
    result = service.build_table(replica, **options)
    for name, table in zip(TABLES, tables, strict=True):
        for method in table.values():
            for alias in range(2):
                path = f"/{name}{alias}.{method.path[1:]}"
                result[path] = msgspec.structs.replace(method, path=path)

    def tick(call: Call, message: bytes) -> None:
        tables[-1].activity._tick()
        call.reply(b"done")

    result[TICK_PATH] = Method(TICK_PATH, MethodKind.UNARY, tick)
    result[CPU_PATH] = Method(
        CPU_PATH,
        MethodKind.UNARY,
        lambda call, _: call.reply(b"%d" % time.thread_time_ns()),
    )
    return result


class _Client:
    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._random = Random(1)
        self.sampled_keys = 0

    def requests(self, method: str, count: int) -> list[bytes]:
        numbers = (self._random.randrange(KEYS) for _ in range(count))
        keys = [b"/registry/kind-%d/name-%d" % (n % 20, n) for n in numbers]
        if method == "Put":
            messages = (rpc_pb2.PutRequest(key=k, value=bytes(100)) for k in keys)
            return [message.SerializeToString() for message in messages]
        return [rpc_pb2.RangeRequest(key=key).SerializeToString() for key in keys]

    def run(self, paths: list[str], requests: list[bytes], in_flight: int) -> int:
        """Make the calls; return the server's CPU time in nanoseconds."""
        connection = self._connection
        began = int(connection.request(CPU_PATH))
        for start in range(0, len(requests), in_flight):
            part = requests[start : start + in_flight]
            for number, request in enumerate(part):
                connection.call(paths[number % len(paths)], request)
            connection.flush()
            while len(connection.finished) < len(part):
                connection.receive()
            connection.finished.clear()
        return int(connection.request(CPU_PATH)) - began

    def poll(self) -> int:
        """Start the next second, and poll; return the CPU time in nanoseconds."""
        connection = self._connection
        poll = msgspec.json.encode(Poll(viewer="bench", interval_s=INTERVAL_MAX_S))
        began = int(connection.request(CPU_PATH))
        connection.request(TICK_PATH)
        response = connection.request(f"/on0.{POLL_PATH[1:]}", BytesValue(value=poll))
        spent = int(connection.request(CPU_PATH)) - began
        body = BytesValue.FromString(response).value
        self.sampled_keys += len(msgspec.json.decode(body, type=MemberReport).keys)
        return spent


def _measure(client: _Client, load: str, seconds: int) -> str:
    method, in_flight, aliases = LOADS[load]
    count, order, random = max(in_flight, 20), list(TABLES), Random(2)
    times: dict[str, list[int]] = {name: [] for name in TABLES}

    def run_second(names: list[str]) -> int:
        spent = 0
        while spent < SECOND_NS:
            random.shuffle(names)
            for name in names:
                paths = [f"/{name}{n}.etcdserverpb.KV/{method}" for n in range(aliases)]
                requests = client.requests(method, count)
                times[name].append(client.run(paths, requests, in_flight))
            spent += times["on"][-1]
        return client.poll()

    client.poll()
    run_second(["on"])
    times["on"].clear()
    client.sampled_keys = 0
    polls = [run_second(order) for _ in range(seconds)]
    if not client.sampled_keys:
        raise MeasurementError("the server did not sample")

    def ratio(new: str, old: str) -> float:
        return median(a / b for a, b in zip(times[new], times[old], strict=True))

    on = ratio("on", "off") + sum(polls) / sum(times["off"])
    return (
        f"{load:20}{median(times['untimed']) / count / 1000:8.1f}"
        f"{ratio('off', 'untimed') - 1:+16.1%}{on - 1:+12.1%}{len(times['on']):8}"
    )


@click.command(help=__doc__)
@click.option("--seconds", default=3, help="CPU time per table and load (default: 3).")
@click.option("--load", "loads", type=click.Choice(list(LOADS)), multiple=True)
def main(seconds: int, loads: tuple[str, ...]) -> None:
    command = [sys.executable, "-m", "revstore_bench.activity", "serve"]
    with (
        TemporaryDirectory() as root,
        closing(
            BenchCluster(Subject("revstore", "lmdb"), Path(root), server=command)
        ) as c,
        Connection(c.members[0].port) as connection,
    ):
        client = _Client(connection)
        client.run(["/etcdserverpb.KV/Put"], client.requests("Put", 2 * KEYS), 256)
        click.echo(f"{'load':20} us/call  off vs untimed   on vs off  rounds")
        for load in loads or LOADS:
            click.echo(_measure(client, load, seconds))


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        vars(server)["build_table"] = _build_tables
        vars(monitor)["TICK_S"] = 3600.0
        sys.exit(revstore())
    main()
