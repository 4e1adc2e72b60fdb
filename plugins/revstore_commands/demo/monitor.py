"""Reports what happens to the demo's members, and starts stopped ones on request."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

import click

from revstore.cli import output
from revstore.proto import rpc_pb2
from revstore_commands.demo.member import DemoMember

POLL_INTERVAL_S = 0.5
START_TIMEOUT_S = 60.0
LOG_LINES_SHOWN = 5
STDIN = 0

Statuses = dict[DemoMember, rpc_pb2.StatusResponse]


class Monitor:
    """Follows members that have been started."""

    def __init__(self, members: list[DemoMember], stop: asyncio.Event) -> None:
        self._members, self._stop = members, stop
        self._running = list(members)
        self._starting = set(members)
        """The members whose current process has not responded yet."""
        self._leader = 0
        self._must_restart = False

    async def run(self, on_ready: Callable[[], Awaitable[None]]) -> int:
        """Report startup, new leaders and exits until stopped; return the exit code."""
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, self._ask_restart)
        if not await self._wait_ready():
            return output.OK if self._stop.is_set() else output.FAILURE
        await on_ready()
        self._listen_for_enter()
        while not self._stop.is_set():
            for member in self._report_exits():
                click.echo(f"to start {member.name} again, {restart_advice()}")
                self._listen_for_enter()
            if self._must_restart:
                await self._restart()
            statuses = await self._poll()
            for member in self._starting & statuses.keys():
                self._starting.remove(member)
                click.echo(f"{member.name} is back")
            self._report_leader(statuses)
            await self._pause()
        return output.OK

    async def _wait_ready(self) -> bool:
        deadline = time.monotonic() + START_TIMEOUT_S
        while not (self._stop.is_set() or self._report_exits()):
            if len(await self._poll()) == len(self._members):
                self._starting.clear()
                return True
            if time.monotonic() > deadline:
                logs = ", ".join(str(member.log_path) for member in self._members)
                click.echo(f"the members did not start in time; see {logs}")
                break
            await self._pause()
        return False

    def _report_exits(self) -> list[DemoMember]:
        exited = [m for m in self._running if m.process.returncode is not None]
        for member in exited:
            self._running.remove(member)
            click.echo(f"{member.name} exited with status {member.process.returncode}")
            if member in self._starting:
                log = member.log_path.read_text(errors="replace").splitlines()
                click.echo("\n".join(f"    {line}" for line in log[-LOG_LINES_SHOWN:]))
        return exited

    def _report_leader(self, statuses: Statuses) -> None:
        latest = max(statuses.values(), key=lambda s: s.raftTerm, default=None)
        if latest is None or latest.leader in (0, self._leader):
            return
        self._leader = latest.leader
        names = {status.header.member_id: m.name for m, status in statuses.items()}
        name = names.get(self._leader, f"{self._leader:x}")
        click.echo(f"{name} is the leader for term {latest.raftTerm}")

    async def _restart(self) -> None:
        self._must_restart = False
        for member in self._members:
            if member not in self._running:
                await member.spawn()
                self._running.append(member)
                self._starting.add(member)
                click.echo(
                    f"starting {member.name} again, with pid {member.process.pid}"
                )

    async def _poll(self) -> Statuses:
        responses = await asyncio.gather(*(member.status() for member in self._running))
        return {m: r for m, r in zip(self._running, responses, strict=True) if r}

    async def _pause(self) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._stop.wait(), POLL_INTERVAL_S)

    def _ask_restart(self) -> None:
        self._must_restart = True

    def _listen_for_enter(self) -> None:
        # Otherwise, reading the terminal would suspend a demo that is a background job.
        signal.signal(signal.SIGTTIN, signal.SIG_IGN)
        with suppress(OSError):  # Standard input may be closed, or a file.
            asyncio.get_running_loop().add_reader(STDIN, self._read_input)

    def _read_input(self) -> None:
        with suppress(OSError):
            if os.read(STDIN, 4096):
                self._ask_restart()
                return
        asyncio.get_running_loop().remove_reader(STDIN)


def restart_advice() -> str:
    """Return the ways to start the stopped members."""
    command = f"run: kill -USR1 {os.getpid()}"
    return f"press Enter here, or {command}" if os.isatty(STDIN) else command
