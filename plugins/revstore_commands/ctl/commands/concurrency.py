"""``revstore ctl lock`` and ``elect``, which interoperate with etcdctl's."""

from __future__ import annotations

import asyncio
import json
import os
import signal
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

import click

from revstore import KeyValue
from revstore.cli import output
from revstore.errors import RevstoreError, UsageError
from revstore.recipes import AsyncElection, AsyncHeldLock, LockLostError
from revstore_commands.ctl.commands.session import Session, command
from revstore_commands.ctl.commands.values import decode, pair_fields, ttl_seconds

LOSS_POLL_S = 0.1
STOP_GRACE_S = 5.0
"""Time between SIGTERM and SIGKILL for a command whose lock was lost."""
NOT_STARTED = 127
"""The shell's exit code for a command that cannot be found."""
_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

_ttl_option = click.option(
    "--ttl",
    type=ttl_seconds,
    default="10",
    metavar="SECONDS",
    help="Time until others take over if this process dies (default: 10).",
)


@command(None, "lock", unbounded=True)
@click.argument("name")
@click.argument("program", nargs=-1, metavar="[-- COMMAND...]")
@_ttl_option
async def lock(session: Session, name: str, program: tuple[str, ...], ttl: int) -> int:
    """Acquire a lock, and hold it while COMMAND runs or until interrupted.

    COMMAND gets the lock's key and fencing revision in ETCD_LOCK_KEY and ETCD_LOCK_REV,
    and its exit code is returned. If the lock is lost, COMMAND is terminated and the
    exit code is 1.
    """
    return await _Holder(session, name, ttl).run("", program)


@command(None, "elect", unbounded=True)
@click.argument("name")
@click.argument("proposal", required=False)
@click.option("--listen", "-l", is_flag=True, help="Print each new leader.")
@_ttl_option
async def elect(
    session: Session, name: str, proposal: str | None, listen: bool, ttl: int
) -> int:
    """Campaign with PROPOSAL and lead until interrupted, or observe an election.

    The exit code is 1 if the leadership is lost.
    """
    if listen == (proposal is not None):
        raise UsageError("pass either a PROPOSAL to campaign, or --listen to observe")
    if proposal is not None:
        return await _Holder(session, name, ttl).run(proposal, ())
    await _first(_observe(session, f"{name}/"), _catch_signals().get())
    return output.OK


class _Holder:
    """Acquires a lock or a leadership, and releases it on every way out."""

    def __init__(self, session: Session, name: str, ttl_s: int) -> None:
        self._session = session
        self._name = name
        self._election = AsyncElection(session.client, name, ttl_s=ttl_s)
        self._signals = _catch_signals()
        self._held: AsyncHeldLock | None = None

    async def run(self, value: str, program: Sequence[str]) -> int:
        """Hold the lock for ``program``, or until a signal; return the exit code."""
        try:
            await _first(self._campaign(value), self._signals.get())
            if self._held is None:
                # A script must not conclude that it held the lock.
                output.error(f"interrupted while waiting for {self._name}")
                return output.FAILURE
            pair = await self._election.leader()
            if pair is None or pair.create_revision != self._held.fence:
                raise self._lost_error()
            if program:
                code = await self._run_program(pair, program)
                await self._release_after_program()
                return code
            _print_pair(self._session, pair)
            await _first(self._fail_when_lost(pair), self._signals.get())
            return output.OK
        finally:
            if self._held is not None:
                # If the cluster is unreachable, the lease expires by itself.
                with suppress(RevstoreError):
                    await self._held.release()

    async def _campaign(self, value: str) -> None:
        self._held = await self._election.lead(os.fsencode(value))

    async def _run_program(self, pair: KeyValue, program: Sequence[str]) -> int:
        variables = {
            "ETCD_LOCK_KEY": decode(pair.key),
            "ETCD_LOCK_REV": str(pair.create_revision),
        }
        try:
            process = await asyncio.create_subprocess_exec(
                *program, env=os.environ | variables
            )
        except OSError as exc:
            output.error(f"cannot run {program[0]!r}: {exc.strerror}")
            return NOT_STARTED
        try:
            forward = self._forward_signals(process.send_signal)
            await _first(process.wait(), self._fail_when_lost(pair), forward)
        finally:
            # The command must be gone before the lock is released.
            with suppress(ProcessLookupError):
                process.terminate()
                await _first(process.wait(), asyncio.sleep(STOP_GRACE_S))
                process.kill()
            code = await process.wait()
        return code if code >= 0 else 128 - code

    async def _release_after_program(self) -> None:
        """Report a loss that the watch has missed, as when this process was paused."""
        assert self._held is not None
        try:
            await self._held.release()
        except LockLostError:
            raise self._lost_error() from None
        except RevstoreError:
            pass  # The lock was held to the end, and its lease expires by itself.

    async def _forward_signals(self, send: Callable[[int], None]) -> None:
        while True:
            number = await self._signals.get()
            with suppress(ProcessLookupError):
                send(number)

    async def _fail_when_lost(self, pair: KeyValue) -> None:
        await _first(self._wait_deleted(pair), self._wait_expired())
        raise self._lost_error()

    async def _wait_deleted(self, pair: KeyValue) -> None:
        assert self._held is not None
        client, since = self._session.client, pair.mod_revision + 1
        while True:
            # A watch that was canceled, for example by compaction, proves nothing.
            with suppress(RevstoreError):
                watcher = client.watch(pair.key, start_revision=since, puts=False)
                async with watcher:
                    await watcher.next_event()
                    return
            await asyncio.sleep(LOSS_POLL_S)
            with suppress(RevstoreError):
                result = await client.txn([self._held.holds])
                if not result.succeeded:
                    return
                since = result.revision + 1

    async def _wait_expired(self) -> None:
        """Wait until renewals have failed for too long, which no watch can report."""
        assert self._held is not None
        while not self._held.lost:  # noqa: ASYNC110 - the lock has no event
            await asyncio.sleep(LOSS_POLL_S)

    def _lost_error(self) -> RevstoreError:
        return RevstoreError(
            f"lost {self._name}: its lease expired or its key was deleted"
        )


async def _observe(session: Session, prefix: str) -> None:
    """Print the leader, and then every change of the leader or its value."""
    client = session.client
    await client.count(prefix=prefix)
    revision = client.revision
    rows = client.range(prefix=prefix, revision=revision)
    candidates = {pair.key: pair async for pair in rows}
    depth = prefix.count("/")
    shown = None
    async with client.watch(prefix=prefix, start_revision=revision + 1) as watcher:
        while True:
            # Deeper keys belong to other elections.
            pairs = [p for p in candidates.values() if p.key.count(b"/") == depth]
            leader = min(pairs, key=lambda pair: pair.create_revision, default=None)
            if leader is not None and leader != shown:
                _print_pair(session, shown := leader)
            if (event := await watcher.next_event()) is None:
                return
            if event.type.upper() == "DELETE":
                candidates.pop(event.key, None)
            else:
                candidates[event.key] = event.kv


def _print_pair(session: Session, pair: KeyValue) -> None:
    lines = session.pair_lines(pair)
    for line in [json.dumps(pair_fields(pair))] if session.as_json else lines:
        click.echo(line)


def _catch_signals() -> asyncio.Queue[int]:
    """Queue the signals that ask to stop, until the event loop closes."""
    received: asyncio.Queue[int] = asyncio.Queue()
    loop = asyncio.get_running_loop()
    for number in _SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:  # As nohup arranges.
            loop.add_signal_handler(number, received.put_nowait, number)
    return received


async def _first(*awaitables: Awaitable[Any]) -> None:
    """Wait for the first to finish, and raise its error; cancel the others."""
    tasks = [asyncio.ensure_future(item) for item in awaitables]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    next(task for task in tasks if task in done).result()
