"""Runs a plugin's checks in worker processes, under an overall time limit."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
from asyncio.subprocess import Process
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from tempfile import TemporaryDirectory, TemporaryFile
from typing import IO

import msgspec
from msgspec.structs import replace

from revstore_conformance.checks import make_outcome, parse_docstring
from revstore_conformance.deadline import BUSY_FACTOR, MORE_TIME, TIMED_OUT
from revstore_conformance.harness import (
    QUICK_CALL_TIMEOUT_S,
    TIMEOUT_AFTER_HANG_S,
    Check,
    Subject,
    load_suite,
)
from revstore_conformance.resources import is_busy, signal_name
from revstore_conformance.system_calls import child_environment
from revstore_conformance.verdict import Explanation, Outcome, Verdict

HEARTBEAT_TIMEOUT_S = 15.0
"""Generous, because a healthy call may hold the GIL for a while."""
STARTUP_TIMEOUT_S = 120.0
SLOW_MACHINE_FACTOR = 4
"""Until a check fails, the next result may take this many default time limits."""
POLL_S = 0.5
"""Timeouts count polls rather than wall time, in case this process gets suspended."""


class Runner:
    """A single run of the named checks."""

    def __init__(
        self, subject: Subject, names: Sequence[str], timeout_s: float = 0.0
    ) -> None:
        self.on_outcome: Callable[[Outcome], None] = lambda outcome: None
        self._subject = subject
        self._checks = {name: subject.checks()[name] for name in names}
        self._pending = deque(sorted(self._checks, key=lambda n: "works_in" not in n))
        """Real members mostly wait, so they start first and overlap with the rest."""
        self._outcomes: dict[str, Outcome] = {}
        self._call_timeout_s = QUICK_CALL_TIMEOUT_S if subject.quick else 30.0
        self._failing_timeout_s = timeout_s or subject.stretch(
            12.0 if subject.quick else 285.0
        )
        self._extension_s = (
            0.0 if timeout_s else SLOW_MACHINE_FACTOR * self._failing_timeout_s
        )
        """The time that each result grants, so that a busy machine changes no verdict."""
        self._timeout_s = timeout_s or self._extension_s
        self._elapsed_s = 0.0
        self._has_started = self._is_interrupted = False

    def interrupt(self) -> None:
        """From a signal handler, make ``run`` clean up and raise KeyboardInterrupt."""
        # Raising inside the event loop, or twice, could skip a part of the cleanup.
        is_deferred = self._has_started or self._is_interrupted
        self._is_interrupted = True
        if not is_deferred:
            raise KeyboardInterrupt

    def run(self, jobs: int = 2) -> list[Outcome]:
        with (
            TemporaryDirectory(prefix="revstore-", ignore_cleanup_errors=True) as root,
            load_suite(self._subject.kind).HARNESS.share(self._subject) as self._shared,
        ):
            self._has_started = True
            asyncio.run(self._supervise(root, min(jobs, len(self._pending))))
        if self._is_interrupted:
            raise KeyboardInterrupt
        if self._extension_s:
            reason = f"no check finished for {self._extension_s:g} s; set a --timeout"
        else:
            reason = (
                f"the run timed out after {self._elapsed_s:g} s; raise --timeout, "
                "or run this check on its own with --check"
            )
        for name in self._checks.keys() - self._outcomes.keys():
            outcome = make_outcome(self._checks[name], Verdict.NOT_RUN)
            self._record(replace(outcome, reason=reason))
        return [self._outcomes[name] for name in self._checks]

    async def _supervise(self, root: str, job_count: int) -> None:
        async with asyncio.TaskGroup() as group:
            jobs = {
                group.create_task(self._run_workers(root)) for _ in range(job_count)
            }
            while jobs and self._elapsed_s < self._timeout_s:
                _, jobs = await asyncio.wait(jobs, timeout=POLL_S)
                self._elapsed_s += POLL_S
                if self._is_interrupted:
                    break
            for job in jobs:
                job.cancel()

    async def _run_workers(self, root: str) -> None:
        """Keep one worker running, replacing it whenever it crashes or hangs."""
        subject = msgspec.json.encode(self._subject).decode()
        command = [sys.executable, "-m", "revstore_conformance.worker", subject, root]
        while self._pending:
            # With pipes, ``wait`` would also wait for daemons that the plugin starts.
            ours, theirs = socket.socketpair()
            theirs.setblocking(True)  # The plugin may have set a default timeout.
            with TemporaryFile() as log, ours, theirs:
                worker = await asyncio.create_subprocess_exec(
                    *command,
                    str(self._call_timeout_s),
                    stdin=theirs.fileno(),
                    stdout=theirs.fileno(),
                    stderr=log,
                    env=child_environment() | self._shared,
                    start_new_session=True,
                )
                try:
                    theirs.close()
                    await self._dispatch(worker, ours, log)
                finally:
                    with suppress(ProcessLookupError):
                        os.killpg(worker.pid, signal.SIGKILL)
                    await worker.wait()

    async def _dispatch(
        self, worker: Process, channel: socket.socket, log: IO[bytes]
    ) -> None:
        reader, writer = await asyncio.open_connection(sock=channel, limit=sys.maxsize)
        timeout_s = STARTUP_TIMEOUT_S
        silence_s = self._subject.stretch(HEARTBEAT_TIMEOUT_S)
        with closing(writer):
            while self._pending:
                name = self._pending.popleft()
                writer.write(f"{name}\n".encode())
                try:
                    outcome = await _read_outcome(worker, reader, timeout_s, silence_s)
                except ChildProcessError as exc:
                    self._record_crash(self._checks[name], str(exc), log)
                    return
                self._record(outcome)
                if outcome.explanation and TIMED_OUT in outcome.explanation.found:
                    self._call_timeout_s = min(
                        self._call_timeout_s, TIMEOUT_AFTER_HANG_S
                    )
                    return
                timeout_s = silence_s

    def _record_crash(self, check: Check, reason: str, log: IO[bytes]) -> None:
        log.seek(0)
        trace = log.read().decode(errors="replace")[-2000:]
        cause, replay = parse_docstring(check)[2], self._subject.replay_command(check)
        details = Explanation("", reason, cause=cause, replay=replay, trace=trace)
        self._record(replace(make_outcome(check, Verdict.FAIL), explanation=details))

    def _record(self, outcome: Outcome) -> None:
        self._outcomes[outcome.check] = outcome
        if outcome.verdict is Verdict.FAIL:
            self._timeout_s, self._extension_s = self._failing_timeout_s, 0.0
        elif self._extension_s:
            self._timeout_s = self._elapsed_s + self._extension_s
        self.on_outcome(outcome)


async def _read_outcome(
    worker: Process, reader: asyncio.StreamReader, remaining_s: float, silence_s: float
) -> Outcome:
    while remaining_s > 0:
        try:
            async with asyncio.timeout(POLL_S):
                line = await reader.readline()
        except ConnectionError:  # The worker has died before it read the check's name.
            line = b""
        except TimeoutError:
            if worker.returncode is None:
                remaining_s -= POLL_S / BUSY_FACTOR if is_busy(worker.pid) else POLL_S
                continue
            line = b""  # A fork of the dead worker keeps the socket open.
        if not line:
            code = await worker.wait()
            status = signal_name(-code) if code < 0 else f"exit code {code}"
            raise ChildProcessError(f"the worker process died unexpectedly: {status}")
        if line.strip():
            return msgspec.json.decode(line, type=Outcome)
        remaining_s = silence_s
    raise ChildProcessError(
        f"the worker stopped responding: a call holds the GIL; {MORE_TIME}"
    )
