"""Runs measurements in child processes that take turns.

A shared machine's speed changes from second to second; interleaving the processes every
few milliseconds spreads that noise evenly among them. A process is suspended between
turns, so its background threads run only while it is being timed.
"""

from __future__ import annotations

import faulthandler
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from multiprocessing.connection import Connection as Pipe
from pathlib import Path
from threading import Event
from typing import Any, Self

import psutil

MEMORY_POLL_S = 0.05
IDLE_POLL_S = 0.04
IDLE_POLLS = 5
IDLE_TIMEOUT_S = 60.0
EXIT_TIMEOUT_S = 10.0

_parent: Pipe | None = None
"""The pipe to the parent; only set in a child."""


class MeasurementError(RuntimeError):
    """A measurement failed."""


def run_in_turns(
    function: Callable[[Any], object], tasks: Sequence[object], pids: Sequence[int] = ()
) -> list[Child]:
    """Run a function on each task, switching processes at every ``end_turn``.

    If ``pids`` is given, track those processes' memory instead of the child's.
    """
    with ExitStack() as stack:
        children = [stack.enter_context(closing(Child(pids))) for _ in tasks]
        for child, task in zip(children, tasks, strict=True):
            child.submit(function, task)
        take_turns(children)
        return children


def take_turns(children: Sequence[Child]) -> None:
    """Run the functions that were submitted, until all have returned."""
    while children:
        children = [child for child in children if child.run_turn()]


def run_in_process(function: Callable[[Any], object], task: object) -> Any:
    """Run a function in a new process and return its result."""
    return run_in_turns(function, [task])[0].result()


def end_turn() -> float:
    """Yield to the other processes; return the number of seconds spent paused."""
    start = time.perf_counter()
    if _parent is not None:
        _parent.send((False, None))
        _parent.recv()
    return time.perf_counter() - start


class Child:
    """A process that runs one function at a time, and is suspended otherwise."""

    def __init__(self, pids: Sequence[int] = ()) -> None:
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload(["revstore_bench.preload"])
        self._pipe, child_pipe = context.Pipe()
        self._process = context.Process(target=_serve, args=[child_pipe], daemon=True)
        self._process.start()
        child_pipe.close()
        assert self._process.pid
        self._pid = self._process.pid
        self._pids = pids or [self._pid]
        self._initial_mb = 0.0 if pids else None
        self.peak_mb = self.latest_mb = 0.0
        """Memory usage, excluding the child's footprint at startup."""

    def submit(self, function: Callable[[Any], object], task: object) -> None:
        self._job: object = function, task
        self._outcome: Any = None

    def run(self, function: Callable[[Any], object], task: object) -> Any:
        """Run a function without giving other processes a turn; return its result."""
        self.submit(function, task)
        take_turns([self])
        return self.result()

    def start(self, function: Callable[[Any], object], task: object) -> None:
        """Start a function that ends no turn; it runs beside the caller."""
        self.submit(function, task)
        if not self.run_turn():
            self.result()
        self._begin_turn()

    def wait(self) -> Any:
        """Return the result of the function that was started."""
        self._end_turn()
        return self.result()

    def run_turn(self) -> bool:
        """Run the process for one turn. Return False once the function has returned."""
        self._begin_turn()
        return self._end_turn()

    def _begin_turn(self) -> None:
        # If the process has exited, the end of the turn reports that.
        with suppress(OSError):
            os.kill(self._pid, signal.SIGCONT)
            self._pipe.send(self._job)

    def _end_turn(self) -> bool:
        try:
            while not self._pipe.poll(MEMORY_POLL_S):
                self._measure_memory()
            self._job = None
            is_done, outcome = self._pipe.recv()
            os.kill(self._pid, signal.SIGSTOP)
        except (EOFError, OSError) as exc:
            self._outcome = MeasurementError(self._describe_exit(exc))
            return False
        if self._initial_mb is None:
            self._initial_mb = anonymous_mb(self._pid)
        self._measure_memory()
        self._outcome = outcome
        return not is_done

    def _describe_exit(self, pipe_error: Exception) -> str:
        self._process.join(EXIT_TIMEOUT_S)
        code = self._process.exitcode
        if code is None:
            return f"the process cannot be reached: {pipe_error!r}"
        cause = f"status {code}" if code >= 0 else f"signal {-code}"
        return f"the process exited without a result ({cause})"

    def _measure_memory(self) -> None:
        if self._initial_mb is not None:
            with suppress(psutil.Error):
                self.latest_mb = sum(map(anonymous_mb, self._pids)) - self._initial_mb
                self.peak_mb = max(self.peak_mb, self.latest_mb)

    def result(self) -> Any:
        if isinstance(self._outcome, MeasurementError):
            raise self._outcome
        return self._outcome

    def close(self) -> None:
        """Kill the process, so that a store that it left open needs recovery."""
        self._process.kill()
        self._process.join()
        self._pipe.close()


class PeakMemory:
    """Tracks the peak of ``anonymous_mb`` while a ``with`` block runs.

    The peak is that of the largest process. ``pids`` may change meanwhile.
    """

    def __init__(self, pids: Sequence[int]) -> None:
        self._pids = pids
        self._polling = repeating(self._poll, MEMORY_POLL_S)
        self.peak_mb = 0.0

    def __enter__(self) -> Self:
        self._polling.__enter__()
        return self

    def __exit__(self, *_: object) -> None:
        self._polling.__exit__(None, None, None)
        self._poll()

    def _poll(self) -> None:
        for pid in tuple(self._pids):
            with suppress(psutil.Error):
                self.peak_mb = max(self.peak_mb, anonymous_mb(pid))


@contextmanager
def timed_step(sample: dict[str, float], name: str, pids: list[int]) -> Iterator[None]:
    """Add a step's duration, and the CPU time and memory of ``pids``, to a sample.

    The step may change ``pids``; children that exit meanwhile count too.
    """

    def used_s() -> float:
        return sum(os.times()[2:4]) + sum(map(cpu_s, pids))

    earlier_s = used_s()
    start = time.perf_counter()
    with PeakMemory(pids) as memory:
        yield
        sample[f"seconds during {name}"] = time.perf_counter() - start
    sample[f"cpu_s during {name}"] = used_s() - earlier_s
    sample[f"memory_mb during {name}"] = memory.peak_mb


@contextmanager
def repeating(action: Callable[[], object], interval_s: float) -> Iterator[None]:
    """Call ``action`` on a thread, at least once, until the block ends."""
    stop = Event()

    def repeat() -> None:
        action()
        while not stop.wait(interval_s):
            action()

    with ThreadPoolExecutor(1) as pool:
        thread = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
    thread.result()


def suspend(pids: Sequence[int]) -> None:
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)


@contextmanager
def resumed(pids: Sequence[int]) -> Iterator[None]:
    """Let suspended processes run until the block ends."""
    for pid in pids:
        os.kill(pid, signal.SIGCONT)
    try:
        yield
    finally:
        suspend(pids)


def wait_until_idle(pids: Sequence[int]) -> None:
    """Wait until no thread of these processes runs or waits for a disk, on Linux."""
    deadline = time.monotonic() + IDLE_TIMEOUT_S
    idle_polls = 0
    while idle_polls < IDLE_POLLS and time.monotonic() < deadline:
        idle_polls = 0 if any(map(_is_busy, pids)) else idle_polls + 1
        time.sleep(IDLE_POLL_S)


def _is_busy(pid: int) -> bool:
    for file in Path(f"/proc/{pid}/task").glob("*/stat"):
        with suppress(OSError):  # The thread has ended.
            if file.read_text().rpartition(")")[2].split()[0] in ("R", "D"):
                return True
    return False


def cpu_s(pid: int) -> float:
    """Return the CPU time that a process has used since it started."""
    times = psutil.Process(pid).cpu_times()
    return float(times.user + times.system)


def anonymous_mb(pid: int) -> float:
    """Return a process's memory usage, excluding memory-mapped files."""
    memory = psutil.Process(pid).memory_info()
    return float(memory.rss - getattr(memory, "shared", 0)) / 1e6


def _serve(pipe: Pipe) -> None:
    global _parent
    _parent = pipe
    # Ctrl-C goes to the whole process group; let the parent handle it.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    faulthandler.enable()
    while True:
        pipe.send((True, _run_job(*pipe.recv())))


def _run_job(function: Callable[[Any], object], task: object) -> object:
    # The first turn is empty, so that all processes have started before one is timed.
    end_turn()
    try:
        return function(task)
    except Exception as exc:
        return MeasurementError(f"{type(exc).__name__}: {exc}")
