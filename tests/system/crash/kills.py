"""Repeatedly kill a process on one data directory, and verify what survives.

The following is checked for every child that survives long enough to report its initial
state:

1. Each new revision corresponds to one request from one writer, in that writer's order.
   Every acknowledged request is present at the revision that was returned.
2. An unacknowledged request is applied fully or not at all, and persists once observed.
3. The state (current and past HashKV and key-value pairs, leases with their keys,
   compact revision) matches a model that applied the same requests.
4. Every event delivered to a watcher is present.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections import deque
from pathlib import Path
from random import Random
from typing import Self

import msgspec

from revstore_member.state.requests import Tag
from tests.support.repository import REPOSITORY
from tests.system.crash.child import Plan
from tests.system.crash.frames import (
    Begin,
    Closed,
    Done,
    Failed,
    Opened,
    WatchEvent,
    split_frames,
)
from tests.system.crash.model import REQUESTS, Model, summarize
from tests.system.crash.workload import check_sums, key_owner

OPS = 40
WORKLOAD_CALLS_MAX = 30_000
CLOSE_CALLS_MAX = 4_000


class Zygote:
    """A context manager that forks children with all modules already imported."""

    def __enter__(self) -> Self:
        self._socket, child_socket = socket.socketpair()
        with child_socket:
            self._process = subprocess.Popen(
                [
                    sys.executable,
                    "-m",
                    "tests.system.crash.child",
                    str(child_socket.fileno()),
                ],
                cwd=REPOSITORY,
                pass_fds=[child_socket.fileno()],
            )
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()
        self._process.wait(30)

    def run(self, plan: Plan, after_acks: int = -1, after_bytes: int = 0) -> bytes:
        """Run a child and return its output.

        Kill it after ``after_acks`` acknowledgements plus ``after_bytes`` more bytes of
        output, or never if ``after_acks`` is -1.
        """
        reader, writer = os.pipe()
        try:
            socket.send_fds(self._socket, [msgspec.json.encode(plan)], [writer])
        finally:
            os.close(writer)
        pid = int(self._socket.recv(20))
        output = bytearray()
        limit = after_bytes if after_acks == 0 else -1
        while True:
            if after_acks >= 0 and 0 <= limit <= len(output):
                os.kill(pid, signal.SIGKILL)
                after_acks = -1
            part = os.read(reader, 1 << 16)
            if not part:
                break
            output += part
            if after_acks > 0 and limit < 0:
                acks = sum(type(frame) is Done for frame in split_frames(bytes(output)))
                if acks >= after_acks:
                    limit = len(output) + after_bytes
        os.close(reader)
        self._socket.sendall(b".")
        assert self._socket.recv(1) == b"."
        return bytes(output)


class Pending(msgspec.Struct):
    """A request that the model has not applied yet."""

    number: int
    tag: int
    payload: bytes
    acknowledged: int = -1
    """The response's revision; 0 if it had none, -1 if there was no response."""


class KillLoop:
    """Runs and kills a series of children on one directory."""

    def __init__(
        self, zygote: Zygote, directory: Path, backend: str, seed: int
    ) -> None:
        self._zygote = zygote
        self._directory = directory
        self._backend = backend
        self._random = Random(seed)
        self._model = Model()
        self._pending: dict[int, deque[Pending]] = {}
        self._seen: set[WatchEvent] = set()
        self._calls_in_open = 3000
        self._run = self._run_checked = 0
        self.kills = 0
        self.kills_in_open = 0
        self.checked = 0

    def run(self, kills: int) -> None:
        """Kill ``kills`` children, then verify the store one last time."""
        try:
            while self.kills < kills:
                self._run += 1
                self._run_child()
            self._run += 1
            self._handle_output(self._zygote.run(self._plan(ops=0)))
            assert self._run_checked == self._run
        finally:
            self._model.close()

    def _plan(self, **overrides: object) -> Plan:
        random = self._random
        settings = {
            "flush_interval_s": random.choice((0.0, 0.003, 0.1)),
            "snapshot_count": random.choice((15, 40, 10_000)),
            "catchup_entries": random.choice((0, 5, 20)),
            "compaction_batch_limit": random.choice((3, 50)),
            "compaction_sleep_s": 0.0,
        }
        plan = Plan(
            directory=str(self._directory),
            backend=self._backend,
            run=self._run,
            seed=random.getrandbits(32),
            known=self._model.revision,
            writers=random.choice((1, 1, 2, 3)),
            watch=random.random() < 0.4,
            shrinks=random.choice((0, 0, 2)),
            ops=OPS,
            settings=settings,
            wal_options={
                "segment_bytes": random.choice((4096, 30_000, 200_000)),
                "zero_bytes": 4096,
            },
        )
        return msgspec.structs.replace(plan, **overrides)

    def _run_child(self) -> None:
        """Run one child, choosing at random how it ends."""
        random = self._random
        draw = random.random()
        after_acks, after_bytes = -1, 0
        plan = self._plan()
        if draw < 0.45:
            after_acks = random.randint(1, OPS)
            after_bytes = random.choice((0, random.randrange(1500)))
        elif draw < 0.50:
            after_acks = 0
        elif draw < 0.70:
            calls = random.randint(1, self._calls_in_open)
            plan = msgspec.structs.replace(plan, kill_in_open=calls)
        elif draw < 0.90:
            calls = random.randint(1, WORKLOAD_CALLS_MAX)
            plan = msgspec.structs.replace(plan, kill_in_workload=calls)
        elif draw < 0.96:
            ops, calls = random.randint(0, 20), random.randint(1, CLOSE_CALLS_MAX)
            plan = msgspec.structs.replace(plan, ops=ops, kill_in_close=calls)
        else:
            plan = msgspec.structs.replace(plan, ops=random.randint(0, 20))
        self._handle_output(self._zygote.run(plan, after_acks, after_bytes))

    def _handle_output(self, output: bytes) -> None:
        closed = False
        for frame in split_frames(output):
            if isinstance(frame, Opened):
                self._check(frame)
            elif isinstance(frame, Begin):
                request = Pending(frame.number, frame.tag, frame.payload)
                self._pending.setdefault(frame.writer, deque()).append(request)
            elif isinstance(frame, Done):
                last = self._pending[frame.writer][-1]
                assert last.number == frame.number
                last.acknowledged = frame.revision
            elif isinstance(frame, WatchEvent):
                self._seen.add(frame)
            elif isinstance(frame, Failed):
                raise AssertionError(frame.text)
            else:
                assert isinstance(frame, Closed)
                closed = True
        if not closed:
            self.kills += 1
            self.kills_in_open += self._run_checked < self._run

    def _check(self, opened: Opened) -> None:
        model, summary = self._model, opened.summary
        self._calls_in_open = opened.calls
        assert summary.revision >= model.revision, "the revision went backwards"
        owners: dict[int, int] = {}
        for event in opened.events:
            writer = key_owner(event.key)
            assert owners.setdefault(event.revision, writer) == writer, event
        assert sorted(owners) == list(range(model.revision + 1, summary.revision + 1))
        for revision in sorted(owners):
            self._apply_until(owners[revision], revision)
        for writer, pending in self._pending.items():
            for request in pending:
                if request.acknowledged >= 0 or _took_effect(request, opened):
                    before = model.revision
                    self._model.apply(request.tag, request.payload)
                    message = f"writer {writer} lost acknowledged request {request}"
                    assert model.revision == before, message
            pending.clear()
        assert self._seen <= set(opened.events), self._seen - set(opened.events)
        self._seen.clear()
        assert summary == summarize(model.store, sorted(summary.hashes))
        check_sums(opened.pairs)
        model.finish_compaction()
        self._run_checked = self._run
        self.checked += 1

    def _apply_until(self, writer: int, revision: int) -> None:
        """Apply a writer's requests up to the one that created ``revision``."""
        pending = self._pending.get(writer, deque())
        while self._model.revision < revision:
            assert pending, f"no request created revision {revision}"
            request = pending.popleft()
            self._model.apply(request.tag, request.payload)
            if self._model.revision == revision:
                allowed = (-1, 0, revision)
                assert request.acknowledged in allowed, f"{request} is at {revision}"


def _took_effect(request: Pending, opened: Opened) -> bool:
    """Return whether an unacknowledged lease or compaction request was applied."""
    summary = opened.summary
    message = REQUESTS[request.tag].FromString(request.payload)
    if request.tag == Tag.LEASE_GRANT:
        return message.ID in summary.leases
    if request.tag == Tag.LEASE_REVOKE:
        return message.ID not in summary.leases
    return (
        request.tag == Tag.COMPACTION and summary.compact_revision == message.revision
    )
