"""The child process to be killed: opens a store, reports its state, then writes.

``python -m tests.system.crash.child FD`` is a zygote: it imports everything once and
forks for each plan received on its socket, so a run takes milliseconds.
``python -m tests.system.crash.child PLAN`` runs one plan and writes its frames to
stdout.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from types import FrameType
from typing import Any

import msgspec

import revstore
from revstore_library.embedded.sync import EmbeddedStore
from revstore_library.store.calls import Call
from revstore_library.store.methods import DELETE, TXN
from revstore_lmdb import free_pages
from revstore_lmdb.disk_limit import DiskLimit
from revstore_member.replica.replica import Replica
from revstore_member.state.mvcc.writes.disk_room import DiskRoom
from revstore_member.state.requests import Tag
from revstore_rocksdb import deleted_runs, ingest, journal
from revstore_wal import files
from tests.system.crash.frames import (
    Begin,
    Closed,
    Done,
    Failed,
    FrameWriter,
    Opened,
    WatchEvent,
)
from tests.system.crash.model import REQUESTS, Summary, sample_revisions, summarize
from tests.system.crash.workload import Op, Workload

COMMAND_BYTES_MAX = 1 << 16


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """Instructions for one child process."""

    directory: str
    backend: str
    run: int
    """Run number for this directory; makes values and lease IDs unique."""
    seed: int
    known: int
    """Events up to this revision need not be reported."""
    writers: int = 1
    ops: int = 60
    """Requests per writer before the store is closed."""
    watch: bool = False
    kill_in_open: int = 0
    """Kill the process this many function calls into open(); 0 disables it."""
    kill_in_workload: int = 0
    kill_in_close: int = 0
    settings: dict[str, Any] = {}
    backend_options: dict[str, Any] = {}
    wal_options: dict[str, int] = {}
    ingests: bool = False
    """Make RocksDB ingest small batches, too."""
    skips_log: bool = False
    """Make RocksDB skip its log for small batches, too."""
    has_passes: bool = False
    """Make LMDB write its file in passes, as on a slow disk."""
    shrinks: int = 0
    """Shrink the files this many times, beside the writers."""


class Countdown:
    """Kills the process after a given number of Python or C call and return events."""

    def __init__(self) -> None:
        self.calls = 0
        self._limit = 0

    def start(self, limit: int) -> None:
        """Start counting; a ``limit`` of 0 never kills."""
        self.calls = 0
        self._limit = limit
        threading.setprofile(self._count)
        sys.setprofile(self._count)

    def stop(self) -> None:
        """Disarm the countdown; threads that are already running keep counting."""
        self._limit = 0
        sys.setprofile(None)
        threading.setprofile(None)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Do not count this thread's calls, which makes them several times faster."""
        previous = sys.getprofile()
        sys.setprofile(None)
        try:
            yield
        finally:
            sys.setprofile(previous)

    def _count(self, frame: FrameType, event: str, arg: Any) -> None:
        self.calls += 1
        if self.calls == self._limit:
            os.kill(os.getpid(), signal.SIGKILL)


def run_plan(plan: Plan, pipe: FrameWriter) -> None:
    """Run the plan until it completes or the process is killed."""
    # Write zeros ahead in the log on any file system.
    files.OsFiles.suits_zeros = lambda *_: True  # type: ignore[method-assign]
    # About every other flush finds no room, and parks its deleted rows.
    disk = Random(plan.seed)
    DiskRoom.fits = lambda *_: disk.random() < 0.5  # type: ignore[method-assign]
    if plan.ingests:
        ingest.ROWS_MIN, deleted_runs.RUN_ROWS_MIN = 12, 2
    if plan.skips_log:
        journal.TABLE_SHARE_MIN = 1 / 16
    if plan.has_passes:
        DiskLimit.is_reached = DiskLimit.is_felt = lambda *_: True  # type: ignore[method-assign]
        free_pages.STORE_BYTES_MIN = free_pages.OTHER_FILES_BYTES = 0
        free_pages.SPACER_BYTES, free_pages.PASS_SPACERS_MIN = 16 << 10, 1
    countdown = Countdown()
    countdown.start(plan.kill_in_open)
    store = revstore.open(
        plan.directory,
        backend=plan.backend,
        backend_options=plan.backend_options,
        wal_options=plan.wal_options,
        **plan.settings,
    )
    opened = read_state(store, plan, countdown)
    pipe.send(opened)
    countdown.stop()
    if plan.kill_in_workload:
        countdown.start(plan.kill_in_workload)
    threads = [
        threading.Thread(target=write, args=(store, plan, number, 0, pipe))
        for number in range(1, plan.writers)
    ]
    watcher = store.watch(prefix=b"", start_revision=store.revision + 1)
    if plan.watch:
        threads.append(threading.Thread(target=follow, args=(watcher, pipe)))
    shrinker = threading.Thread(target=shrink, args=(store, plan, pipe))
    shrinker.start()
    for thread in threads:
        thread.start()
    write(store, plan, 0, opened.summary.revision, pipe)
    shrinker.join()
    for thread in threads[: plan.writers - 1]:
        thread.join()
    countdown.stop()
    if plan.kill_in_close:
        countdown.start(plan.kill_in_close)
    watcher.close()
    for thread in threads:
        thread.join()
    store.close()
    countdown.stop()
    pipe.send(Closed())


def read_state(store: EmbeddedStore, plan: Plan, countdown: Countdown) -> Opened:
    """Read a newly opened store's state while its background work is running."""
    calls = countdown.calls
    events: list[WatchEvent] = []

    @countdown.paused()
    def read(replica: Replica) -> Summary:
        inner = replica.store
        next_revision = plan.known + 1
        while next_revision <= inner.revision:
            batch, next_revision = inner.events(next_revision, 1000, 1 << 24)
            events.extend(
                WatchEvent(event.revision, event.key, event.deleted) for event in batch
            )
        return summarize(inner, sample_revisions(inner, Random(plan.seed), 3))

    summary = store.run(read)
    pairs = {
        pair.key: pair.value
        for writer in range(3)
        for pair in store.range(start=b"%d/a" % writer, end=b"%d/c" % writer)
    }
    return Opened(summary, events, pairs, calls)


def write(
    store: EmbeddedStore, plan: Plan, writer: int, compactable: int, pipe: FrameWriter
) -> None:
    """Run one writer. It compacts only revisions already reported to the parent."""
    workload = Workload(Random(plan.seed * 10 + writer), writer, plan.run)
    try:
        for number in range(plan.ops):
            op = workload.next(compactable, store.compact_revision)
            pipe.send(Begin(writer, number, op.tag, op.payload))
            pipe.send(Done(writer, number, perform(store, op)))
    except Exception:
        pipe.send(Failed(traceback.format_exc()))
        os._exit(1)


def shrink(store: EmbeddedStore, plan: Plan, pipe: FrameWriter) -> None:
    """Copy the backend's files while the writers change them."""
    try:
        for _ in range(plan.shrinks):
            store.shrink()
    except Exception:
        pipe.send(Failed(traceback.format_exc()))
        os._exit(1)


def header_revision(response: Any) -> int:
    """Return the revision in a response header."""
    return int(response.header.revision)


def perform(store: EmbeddedStore, op: Op) -> int:
    """Execute a request and return its revision, or 0 if the response has none."""
    request = REQUESTS[op.tag].FromString(op.payload)
    if op.tag == Tag.PUT:
        return store.put(request.key, request.value, lease=request.lease).revision
    if op.plain_puts:
        puts = [item.request_put for item in request.success]
        return store.put_many((put.key, put.value) for put in puts).revision
    if op.tag == Tag.DELETE_RANGE:
        return store._connection.call(Call(DELETE, request, header_revision))
    if op.tag == Tag.TXN:
        return store._connection.call(Call(TXN, request, header_revision))
    if op.tag == Tag.LEASE_GRANT:
        store.lease(request.TTL, lease_id=request.ID)
    elif op.tag == Tag.LEASE_REVOKE:
        store.revoke(request.ID)
    else:
        store.compact(request.revision)
    return 0


def follow(watcher: revstore.Watcher, pipe: FrameWriter) -> None:
    """Report the watcher's events."""
    for event in watcher:
        deleted = event.type is revstore.EventType.DELETE
        pipe.send(WatchEvent(event.revision, event.key, deleted))


def main() -> None:
    """Run as a zygote or execute a single plan, depending on the argument."""
    if sys.argv[1].isdigit():
        run_zygote(int(sys.argv[1]))
    else:
        run_plan(msgspec.json.decode(sys.argv[1], type=Plan), FrameWriter(1))


def run_zygote(descriptor: int) -> None:
    """Fork a child for each command, which carries the child's pipe descriptor."""
    commands = socket.socket(fileno=descriptor)
    while True:
        data, descriptors, _, _ = socket.recv_fds(commands, COMMAND_BYTES_MAX, 1)
        if not data:
            return
        plan = msgspec.json.decode(data, type=Plan)
        pid = os.fork()
        if pid == 0:
            commands.close()
            pipe = FrameWriter(descriptors[0])
            try:
                Path(plan.directory).parent.mkdir(exist_ok=True)
                run_plan(plan, pipe)
            except BaseException:
                pipe.send(Failed(traceback.format_exc()))
                os._exit(1)
            os._exit(0)
        os.close(descriptors[0])
        commands.sendall(b"%d" % pid)
        commands.recv(1)  # Wait until the parent no longer needs the pid.
        os.waitpid(pid, 0)
        commands.sendall(b".")


if __name__ == "__main__":
    main()
