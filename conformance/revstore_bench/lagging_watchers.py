"""Measures the time until lagging watchers are current."""

from __future__ import annotations

import multiprocessing
import selectors
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from random import Random

from revstore.proto import rpc_pb2
from revstore_bench import chores, remote
from revstore_bench.comparisons import FreshStoreBenchmark, wait_for_flush
from revstore_bench.connection import Connection, LoadError
from revstore_bench.measure import Sample
from revstore_bench.processes import MeasurementError, cpu_s
from revstore_bench.results import Comparison
from revstore_bench.servers import BenchServer, wait_for
from revstore_bench.subjects import SERVER, Subject

OBJECTS = 1000
OBJECT_BYTES = 1000
WRITERS = 300
CONNECTIONS = 10
PATIENCE_S = 60.0

RESUMING = "1,000 watchers' resumption"
RESUMING_QUIET = "1,000 quiet watchers' resumption"
SATURATED = "saturating writes"


class LaggingWatchersBenchmark(FreshStoreBenchmark):
    """Gives a new store a history in every round, and lets watchers catch up on it."""

    rounds_max = 3
    weight = 2.0
    flags = (f"--quota-backend-bytes={8 << 30}",)

    def __init__(self, revisions: int) -> None:
        title = f"watchers up to {revisions:,} revisions behind"
        metric = f"seconds during {RESUMING}"
        super().__init__(Comparison("lagging-watchers", title, SERVER, metric))
        self.loads = LOADS
        self._revisions = revisions
        self._histories: dict[str, _History] = {}

    def run_load(self, subject: Subject, load: str, /) -> Sample:
        if load == next(iter(LOADS)):
            self._renew_store(subject)
        return LOADS[load](self._histories[subject.name])

    def _renew_store(self, subject: Subject) -> None:
        cluster = self.replace_cluster(subject)
        self._histories[subject.name] = _History(cluster.leader(), self._revisions)
        wait_for_flush(subject)


class _History:
    """A store whose objects were updated at random. Each public method is a load."""

    def __init__(self, server: BenchServer, revisions: int) -> None:
        self._server = server
        self._revisions = revisions
        self._random = Random(revisions)
        with closing(remote.Clients(server.port, WRITERS)) as clients:
            clients.run(_updates(self._random, revisions))
        self._head = self._revision()

    def resume(self) -> Sample:
        """Watch each object from another revision, as clients do after a restart."""
        return self._resume([_object_key(number) for number in range(OBJECTS)])

    def resume_quiet(self) -> Sample:
        """The same for keys that lie between the objects, and have not changed."""
        return self._resume([_object_key(number) + b"/" for number in range(OBJECTS)])

    def catch_up_with_writers(self) -> Sample:
        """Watch all objects from some way back, while writers saturate the server."""
        port = self._server.port
        idle_revision = self._revision()
        with _writers(port), Connection(port) as watcher:
            wait_for("the writers", lambda: self._revision() > idle_revision + OBJECTS)
            start_revision = self._revision()
            start = time.perf_counter()
            chores.open_watch(watcher, start_revision - self._revisions // 4)
            head = self._follow_until_current(watcher, start_revision)
            seconds = time.perf_counter() - start
        return {"seconds": seconds, "rate": (head - start_revision) / seconds}

    def _follow_until_current(self, watcher: Connection, head: int) -> int:
        """Read until only the writes in flight are missing; return the revision."""
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline:
            messages = watcher.messages()
            if messages and (reached := _last_revision(messages[-1][1])) >= head:
                head = self._revision()
                if head - reached <= 2 * WRITERS:
                    return head
        raise MeasurementError(f"the watcher still lags after {PATIENCE_S:.0f} s")

    def _resume(self, keys: Sequence[bytes]) -> Sample:
        """Measure until each key's watcher, on a stream of its own, has its last event."""
        server = self._server
        server.put_all(keys, b"last")  # These are the first changes after ``_head``.
        with ExitStack() as stack:
            connections = [
                stack.enter_context(Connection(server.port)) for _ in range(CONNECTIONS)
            ]
            for number, key in enumerate(keys):
                start_revision = self._head - self._random.randrange(self._revisions)
                create = rpc_pb2.WatchCreateRequest(
                    key=key, start_revision=start_revision
                )
                request = rpc_pb2.WatchRequest(create_request=create)
                connection = connections[number % CONNECTIONS]
                connection.open(remote.WATCH, request.SerializeToString())
            before_s = cpu_s(server.pid)
            start = time.perf_counter()
            _await_events(connections, len(keys), after=self._head)
            seconds = time.perf_counter() - start
            return {"seconds": seconds, "cpu_s": cpu_s(server.pid) - before_s}

    def _revision(self) -> int:
        with Connection(self._server.port) as connection:
            return remote.get_revision(connection)


LOADS: dict[str, Callable[[_History], Sample]] = {
    RESUMING: _History.resume,
    RESUMING_QUIET: _History.resume_quiet,
    SATURATED: _History.catch_up_with_writers,
}


def _object_key(number: int) -> bytes:
    return b"%s%04d" % (chores.PREFIX, number)


def _updates(random: Random, count: int) -> list[remote.Request]:
    keys = [_object_key(random.randrange(OBJECTS)) for _ in range(count)]
    puts = [
        rpc_pb2.PutRequest(key=k, value=random.randbytes(OBJECT_BYTES)) for k in keys
    ]
    return [(remote.PUT, put.SerializeToString()) for put in puts]


@contextmanager
def _writers(port: int) -> Iterator[None]:
    """Update objects from another process, so that the watcher cannot slow it down."""
    context = multiprocessing.get_context("forkserver")
    process = context.Process(target=_write_forever, args=[port], daemon=True)
    process.start()
    try:
        yield
        if not process.is_alive():
            raise MeasurementError("the writers failed")
    finally:
        process.kill()
        process.join()


def _write_forever(port: int) -> None:
    requests = _updates(Random(0), 5 * OBJECTS) * 200
    clients = remote.Clients(port, WRITERS, connections_max=CONNECTIONS)
    while True:
        clients.run(requests)


def _await_events(connections: Sequence[Connection], count: int, after: int) -> None:
    """Send the requests, and read until ``count`` responses end after a revision."""
    with selectors.DefaultSelector() as poll:
        for connection in connections:
            poll.register(connection.fileno(), selectors.EVENT_READ, connection)
            connection.flush()
        while count:
            ready = poll.select(PATIENCE_S)
            if not ready:
                raise MeasurementError(f"{count} watchers never became current")
            for key, _ in ready:
                for _, message in key.data.messages():
                    count -= _last_revision(message) > after


def _last_revision(message: bytes) -> int:
    """Return the revision of a response's last event, or 0 if it has none."""
    response = rpc_pb2.WatchResponse.FromString(message)
    if response.canceled:
        raise LoadError(f"a watch was canceled: {response}")
    return response.events[-1].kv.mod_revision if response.events else 0
