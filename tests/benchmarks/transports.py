"""A preset of ``compare``: every installed transport, for clients and between members."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from revstore.plugin.manager import PluginManager
from revstore_bench.channel_clients import ChannelClients
from revstore_bench.commands.suites import suite_command
from revstore_bench.comparisons import LoadsBenchmark
from revstore_bench.measure import Sample, Usage
from revstore_bench.operations import Generator
from revstore_bench.parts import PEER_TRANSPORT, TRANSPORT, Part, find_problem
from revstore_bench.processes import run_in_process
from revstore_bench.remote import Clients, Request, make_request
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.schedules import ROUNDS
from revstore_bench.subjects import CLUSTER, LEVELS, SERVER, Subject, parse_subjects
from revstore_bench.workload import Workload

FIRST = ("tcp", "grpc", "grpcio")
DATA = Workload(mix={"put": 1}, keys=2000, value_bytes=1000, rows=100, range_keys=100)
FLUSH_INTERVAL_S = 0.1
"""Short, so that each sample pays for its own writes."""


class Load(NamedTuple):
    operation: str
    in_flight: int
    calls: int


CLIENT_LOADS = {
    "gets x1": Load("get", 1, 1500),
    "gets x64": Load("get", 64, 6000),
    "puts x64": Load("put", 64, 3000),
    "ranges x8": Load("range", 8, 800),
}
MEMBER_LOADS = {"puts x1": Load("put", 1, 400), "puts x64": Load("put", 64, 5000)}


def suite(flags: tuple[str, ...], small: bool) -> list[Entry]:
    """Compare the transports, for clients and between members."""
    share = 0.1 if small else 1.0
    return [
        (ClientsBenchmark(share), _subjects(TRANSPORT, SERVER, flags)),
        (MembersBenchmark(share), _subjects(PEER_TRANSPORT, CLUSTER, flags)),
    ]


def _subjects(role: str, level: str, flags: tuple[str, ...]) -> list[Subject]:
    """Return a subject for each installed transport that can have this role."""
    reports = PluginManager().all()
    usable = [r.name for r in reports if (r.kind, r.status) == ("transport", "ok")]
    names = [
        name
        for name in dict.fromkeys([*FIRST, *usable])
        if name in usable and not find_problem(Part(role, name), LEVELS[level])
    ]
    subjects = parse_subjects(["lmdb"], level, {role: names})
    return [replace(subject, extra_flags=flags) for subject in subjects]


class _TransportBenchmark(LoadsBenchmark):
    loads: dict[str, Load]
    workload = DATA
    rounds_max = ROUNDS
    flags = (f"--backend-batch-interval={FLUSH_INTERVAL_S}s",)

    def __init__(self, name: str, title: str, level: str, share: float) -> None:
        super().__init__(Comparison(name, title, level, "cpu_us during puts x64"))
        self.requests: dict[str, list[Request]] = {}
        for label, load in self.loads.items():
            generator = Generator(replace(DATA, mix={load.operation: 1}))
            operations = generator.take(int(share * load.calls))
            self.requests[label] = list(map(make_request, operations))


class ClientsBenchmark(_TransportBenchmark):
    """Each transport's own channel calls its server side."""

    loads = CLIENT_LOADS

    def __init__(self, share: float) -> None:
        super().__init__("clients", "a client and a server", SERVER, share)

    def run_load(self, subject: Subject, load: str, /) -> Sample:
        (member,) = self.clusters[subject.name].members
        transport, in_flight = subject.parts[TRANSPORT], self.loads[load].in_flight
        send = partial(_send, transport, member.channel_url, member.pid, in_flight)
        sample: Sample = run_in_process(send, self.requests[load])
        return sample


def _send(
    transport: Part, url: str, pid: int, in_flight: int, requests: Sequence[Request]
) -> Sample:
    with closing(ChannelClients(transport, url, in_flight)) as clients:
        clients.run(requests[:1])
        meter = _Meter([pid])
        clients.run(requests)
        return meter.sample(len(requests))


class MembersBenchmark(_TransportBenchmark):
    """The same gRPC client writes to the leader; only the peer transport differs."""

    loads = MEMBER_LOADS

    def __init__(self, share: float) -> None:
        super().__init__("members", "three members", CLUSTER, share)

    def run_load(self, subject: Subject, load: str, /) -> Sample:
        cluster = self.clusters[subject.name]
        in_flight = self.loads[load].in_flight
        port = cluster.leader().port
        with closing(Clients(port, in_flight, connections_max=1)) as clients:
            meter = _Meter(cluster.pids)
            clients.run(self.requests[load])
            return meter.sample(len(self.requests[load]))


class _Meter:
    def __init__(self, pids: Sequence[int]) -> None:
        self._servers = Usage(pids)
        self._client = Usage()
        self._start = time.perf_counter()

    def sample(self, calls: int) -> Sample:
        rate = calls / (time.perf_counter() - self._start)
        client_us = self._client.cpu_s() * 1e6 / calls
        time.sleep(2 * FLUSH_INTERVAL_S)
        server_us = self._servers.cpu_s() * 1e6 / calls
        return {"rate": rate, "cpu_us": server_us, "generator_us": client_us}


command = suite_command("transports", suite, duration=4)
