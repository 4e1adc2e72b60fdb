"""Measures latency at a rate far below saturation, with and without a chore.

Calls are offered at random times, however many are waiting, so a stall counts for every
call that it delays. Chores run in another process, where parsing delays no call.
"""

from __future__ import annotations

import select
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from random import Random
from statistics import median
from struct import Struct

from revstore.proto import rpc_pb2
from revstore_bench import chores, remote
from revstore_bench.comparisons import LoadsBenchmark, wait_for_flush
from revstore_bench.connection import TIMEOUT_S, Connection, LoadError
from revstore_bench.measure import Sample
from revstore_bench.processes import Child
from revstore_bench.results import Comparison
from revstore_bench.subjects import SERVER, Subject
from revstore_bench.timeline import percentiles

OBJECT_BYTES = 2000
NAMESPACES = 1000
WATCHERS = 3
FILL_CLIENTS = 128
KEPT_REVISIONS = 100
"""A compaction leaves these for the watchers."""
WRITES_MIN = 1200
"""A chore is repeated beside this many writes, which is enough for a 99th percentile."""
QUIET_S = 0.5
QUIET = "quiet time"
COMPACTION = "compaction"

Chore = Callable[[Connection], None]
_TIME = Struct("d")
"""Each value starts with the time of its write."""


def all_chores(objects: int) -> dict[str, Chore]:
    """Return the chores by name, in the order in which they run."""
    return {
        QUIET: _do_nothing,
        "a list": partial(chores.list_objects, page_rows=10_000),
        "a list in small pages": partial(chores.list_objects, page_rows=500),
        "a watcher's catch-up": partial(chores.catch_up, revisions=objects // 5),
        "HashKV": chores.hash_keys,
        "backup": chores.stream_backup,
        COMPACTION: partial(chores.compact, kept_revisions=KEPT_REVISIONS),
        "defragmentation": chores.defragment,
    }


class FixedRateBenchmark(LoadsBenchmark):
    """Offers ``rate`` updates and as many gets per second. A cluster gets no chores."""

    rounds_max = 3
    weight = 5.0
    flags = (f"--quota-backend-bytes={8 << 30}",)

    def __init__(self, name: str, objects: int, rate: int, level: str = SERVER) -> None:
        members = "one member" if level == SERVER else "three members"
        title = f"{members}: {rate} updates/s of {objects:,} objects"
        super().__init__(Comparison(name, title, level, f"p99_us during {QUIET}"))
        self.writes_min = WRITES_MIN
        self._chores = all_chores(objects)
        self.loads = self._chores if level == SERVER else [QUIET]
        self._objects = objects
        self._rate = rate

    def set_up(self, subject: Subject, directory: Path) -> None:
        super().set_up(subject, directory)
        self._write_all(subject)

    def run_load(self, subject: Subject, load: str, /) -> Sample:
        if load == QUIET:  # Each round starts with two versions of every object.
            self._write_all(subject)
        return self._offer_load(subject, load)

    def _offer_load(self, subject: Subject, load: str) -> Sample:
        ports = [member.port for member in self.clusters[subject.name].members]
        durations: list[float] = []
        with ExitStack() as stack:
            thread = stack.enter_context(ThreadPoolExecutor(1))
            child = stack.enter_context(closing(Child()))
            child.run(_time_chore, (ports[0], remote.get_revision))  # A warm-up.
            traffic = _Traffic(stack, ports, self._objects, self._rate)
            task = ports[0], self._chores[load]
            # A second compaction would have nothing to remove.
            writes_min = 0 if load == COMPACTION else self.writes_min
            while not durations or len(traffic.write_us) < writes_min:
                chore = thread.submit(child.run, _time_chore, task)
                traffic.offer_until(chore.done)
                durations.append(chore.result())
        wait_for_flush(subject)
        sample = traffic.summarize(has_tail=bool(writes_min))
        return sample if load == QUIET else sample | {"seconds": median(durations)}

    def _write_all(self, subject: Subject) -> None:
        random = Random(0)
        port = self.clusters[subject.name].leader().port
        puts = (_put(number, random).request_put for number in range(self._objects))
        with closing(remote.Clients(port, FILL_CLIENTS)) as clients:
            clients.run([(remote.PUT, put.SerializeToString()) for put in puts])
        wait_for_flush(subject)


def _do_nothing(connection: Connection) -> None:
    time.sleep(QUIET_S)


def _time_chore(task: tuple[int, Chore]) -> float:
    port, chore = task
    with Connection(port, timeout_s=chores.TIMEOUT_S) as connection:
        start = time.perf_counter()
        chore(connection)
        return time.perf_counter() - start


def _key(number: int) -> bytes:
    return chores.PREFIX + b"team-%04d/web-%07d" % (number % NAMESPACES, number)


def _put(number: int, random: Random) -> rpc_pb2.RequestOp:
    """Return a put whose value compresses to about half."""
    half = random.randrange(OBJECT_BYTES // 4, 3 * OBJECT_BYTES // 4)
    value = _TIME.pack(time.perf_counter()) + random.randbytes(half) + bytes(half)
    return remote.put_op(_key(number), value)


class _Traffic:
    """Clients and watchers, spread over the members. ``stack`` closes them."""

    def __init__(
        self, stack: ExitStack, ports: Sequence[int], objects: int, rate: int
    ) -> None:
        self._objects = objects
        self._rate = rate
        self._random = Random(1)
        self._writers = [stack.enter_context(remote.Caller(port)) for port in ports]
        self._readers = [stack.enter_context(remote.Caller(port)) for port in ports]
        self._watchers = [
            stack.enter_context(remote.Caller(ports[number % len(ports)]))
            for number in range(WATCHERS)
        ]
        for watcher in self._watchers:
            chores.open_watch(watcher)
            while not watcher.messages():
                pass
        self._awaited = 0
        """The number of responses and events that have not arrived."""
        self.write_us: list[float] = []
        self._get_us: list[float] = []
        self._event_us: list[float] = []

    def offer_until(self, is_done: Callable[[], bool]) -> None:
        """Offer calls, and then wait for their responses and events."""
        due = time.perf_counter()
        while not (is_done() and self.write_us and self._get_us):
            while due <= time.perf_counter():
                self._offer()
                due += self._random.expovariate(2 * self._rate)
            self._receive(max(due - time.perf_counter(), 0))
        while self._awaited:
            if not self._receive(TIMEOUT_S):
                raise LoadError("a response or an event has not arrived")

    def summarize(self, has_tail: bool) -> Sample:
        """Return the latencies; those without a prefix are of the writes."""
        kinds = {"": self.write_us, "get_": self._get_us, "event_": self._event_us}
        found = {
            prefix + name: value
            for prefix, latencies in kinds.items()
            for name, value in percentiles(latencies).items()
        }
        names = ["p50_us", "max_us", "get_p50_us"]
        if has_tail:
            names += ["p99_us", "get_p99_us", "event_p99_us"]
        return {name: found[name] for name in names if name in found}

    def _offer(self) -> None:
        random = self._random
        number = random.randrange(self._objects)
        get = rpc_pb2.RangeRequest(key=_key(number))
        if random.getrandbits(1):
            caller = random.choice(self._readers)
            request = remote.RANGE, get.SerializeToString()
        else:
            caller = random.choice(self._writers)
            update = rpc_pb2.TxnRequest(success=[_put(number, random)])
            update.compare.add(
                key=get.key, target="MOD", result="GREATER", mod_revision=0
            )
            update.failure.add(request_range=get)
            request = remote.TXN, update.SerializeToString()
            self._awaited += WATCHERS
        self._awaited += 1
        caller.start(request, time.perf_counter())
        caller.flush()

    def _receive(self, timeout_s: float) -> bool:
        """Record what arrives; return False after a timeout."""
        connections = [*self._writers, *self._readers, *self._watchers]
        ready, _, _ = select.select(connections, [], [], timeout_s)
        now = time.perf_counter()
        for connection in ready:
            if connection in self._watchers:
                latencies = self._event_us
                starts = _write_times(connection)
            else:
                is_writer = connection in self._writers
                latencies = self.write_us if is_writer else self._get_us
                starts = connection.wait_finished()
            latencies += [(now - start) * 1e6 for start in starts]
            self._awaited -= len(starts)
        return bool(ready)


def _write_times(watcher: Connection) -> list[float]:
    """Read the next events, and return the times at which they were written."""
    return [
        _TIME.unpack_from(event.kv.value)[0]
        for _, message in watcher.messages()
        for event in rpc_pb2.WatchResponse.FromString(message).events
    ]
