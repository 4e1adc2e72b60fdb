"""Runs the plugin under test inside real members, with a short client script.

The script runs in a child process, which imports the server once and forks every member
before it starts any thread. Each member is a ``revstore serve`` in its own process.
"""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import TypeVar

import msgspec

import revstore.aio
from revstore.cli.main import main
from revstore.errors import ApiError, TransportError, Unavailable
from revstore.hookspecs import API_VERSION, hookimpl
from revstore.interfaces.channel import ChannelOptions
from revstore.plugin.manager import PluginManager
from revstore.plugin.options import as_text
from revstore.redaction import redact
from revstore_conformance.harness import MemberSetup, PluginUnderTest
from revstore_library.client.aio import AsyncClient

T = TypeVar("T")

WAIT_S = 40.0
"""Time limit for each step, which is generous because the machine may be busy."""
LEASE_WAIT_S = 8.0
"""How long a lease of one second may outlive its TTL while one leader answers."""
POLL_S = 0.2
PRELOADED = (
    "revstore_commands.serve.commands",
    "revstore.cli.version",
    "revstore_features.membership.discovery",
    "revstore_member.server.server",
    "revstore_features.metrics.member",
    "revstore_grpc.transport",
    "revstore_lmdb.backend",
    "revstore_raft.plugin",
    "revstore_tcp.peer_server",
    "revstore_tcp.transport",
    "revstore_wal.log",
)
"""Modules that a default member imports. Importing is most of the cost of a start."""
FLAGS = (
    "--heartbeat-interval=50",
    "--election-timeout=500",
    "--backend-batch-limit=16",
    "--log-level=warn",
)


class ForkedMember:
    """A member's addresses, and forked processes that are waiting to run it."""

    def __init__(self, directory: Path, setup: MemberSetup) -> None:
        self.name = directory.name
        self._directory = directory
        self._reservations = [_reserve_port(), _reserve_port()]
        client, peer = (port for port, _ in self._reservations)
        self.url = f"{setup.scheme}://127.0.0.1:{client}"
        self.peer_url = f"{setup.peer_scheme}://127.0.0.1:{peer}"
        self._standbys: list[tuple[int, int]] = []
        self._pid = 0

    def fork(self, flags: list[str], pipes: list[int]) -> None:
        """Prepare one run. The process exits when the script does."""
        reader, writer = os.pipe()
        pipes.append(writer)
        if pid := os.fork():
            self._standbys.append((pid, writer))
            return
        for pipe in pipes:
            os.close(pipe)
        log = os.open(self._log, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        os.dup2(log, 1)
        os.dup2(log, 2)
        if not os.read(reader, 1):
            os._exit(0)
        threading.Thread(target=_exit_when_closed, args=(reader,), daemon=True).start()
        own_flags = [
            f"--name={self.name}",
            f"--data-dir={self._directory}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
        ]
        os._exit(main(["serve", *flags, *own_flags]))

    @property
    def _log(self) -> Path:
        return self._directory.with_suffix(".log")

    def start(self) -> None:
        self._pid, pipe = self._standbys.pop()
        os.write(pipe, b"!")

    def kill(self) -> None:
        os.kill(self._pid, signal.SIGKILL)
        os.waitpid(self._pid, 0)
        self._pid = 0

    async def stop(self, wait_s: float) -> None:
        os.kill(self._pid, signal.SIGTERM)
        deadline = time.monotonic() + wait_s
        while (status := self._poll()) is None:
            assert time.monotonic() < deadline, f"{self.name} did not stop"
            await asyncio.sleep(POLL_S)
        assert status == 0, f"{self.name} stopped with {status}:\n{self.log_tail()}"

    def check_running(self) -> None:
        status = self._poll()
        assert status is None, f"{self.name} exited with {status}:\n{self.log_tail()}"

    def log_tail(self) -> str:
        return redact(self._log.read_text(errors="replace"))[-1200:]

    def _poll(self) -> int | None:
        pid, status = os.waitpid(self._pid, os.WNOHANG) if self._pid else (0, 0)
        if not pid:
            return None
        self._pid = 0
        return os.waitstatus_to_exitcode(status)


class Script:
    """The steps, and the data that the cluster has acknowledged so far."""

    def __init__(self, harness: PluginUnderTest, root: Path) -> None:
        self._harness = harness
        self._setup = harness.member_setup()
        names = (f"member-{number + 1}" for number in range(self._setup.members))
        self._members = [ForkedMember(root / name, self._setup) for name in names]
        self._expected: dict[bytes, bytes] = {}
        self._client: AsyncClient
        self._wait_s = harness.subject.stretch(WAIT_S)
        flags = [*FLAGS, *self._setup.flags]
        peers = ",".join(f"{member.name}={member.peer_url}" for member in self._members)
        pipes: list[int] = []
        for member in self._members * 2:
            options = [
                f"--set={harness.subject.kind}.{harness.subject.name}.{key}={as_text(value)}"
                for key, value in harness.member_options(root / member.name).items()
            ]
            member.fork([*flags, *options, f"--initial-cluster={peers}"], pipes)

    async def run(self) -> None:
        for member in self._members:
            member.start()
        await self._connect(self._write_and_watch)
        if self._setup.is_persistent:
            for member in self._members:
                member.kill()
            for member in self._members:
                member.start()
            await self._connect(self._check_restart)
        for member in self._members:
            await member.stop(self._wait_s)

    async def _connect(self, steps: Callable[[], Awaitable[None]]) -> None:
        open_channel = None
        if self._setup.uses_own_channel:
            transport = self._harness.instantiate()
            options = ChannelOptions(tls=self._setup.channel_tls)
            open_channel = partial(transport.open_channel, options=options)
        urls = [member.url for member in self._members]
        async with revstore.aio.connect(
            urls,
            open_channel=open_channel,
            wait=False,
            timeout_s=self._harness.subject.stretch(3.0),
        ) as self._client:
            for url in urls:
                await self._retry(
                    "start", partial(self._client.maintenance.status, url)
                )
            await steps()

    async def _write_and_watch(self) -> None:
        first = await self._put(b"key/first", b"")
        for number in range(40):
            await self._put(
                b"key/%d" % (number % 25), b"%d" % number * 10 ** (number % 6)
            )
        await self._check_data()
        last = await self._put(b"key/last", b"watched")
        watched = {}
        async with self._client.watch(prefix="key/", start_revision=first) as watcher:
            for revision in range(first, last + 1):
                event = await watcher.next_event(self._wait_s)
                assert event, f"a watch did not deliver revision {revision}"
                assert event.revision == revision, (
                    f"a watch skipped revision {revision}"
                )
                watched[event.key] = event.value
        assert watched == self._expected, "a watch delivered other values than were put"
        await self._retry("compact", partial(self._client.compact, first + 20))
        await self._expire_lease()

    async def _check_restart(self) -> None:
        await self._check_data()
        await self._put(b"key/0", b"after the restart")
        url = self._members[0].url
        await self._retry(
            "defragment", partial(self._client.maintenance.defragment, url)
        )
        await self._check_data()
        if not self._harness.subject.quick:
            await self._expire_lease()

    async def _put(self, key: bytes, value: bytes) -> int:
        self._expected[key] = value
        return (
            await self._retry("put", partial(self._client.put, key, value))
        ).revision

    async def _check_data(self) -> None:
        async def read() -> dict[bytes, bytes]:
            return {p.key: p.value async for p in self._client.range(prefix="key/")}

        for _ in self._members:  # The client takes the endpoints in turn.
            stored = await self._retry("read", read)
            wrong = {key for key, _ in stored.items() ^ self._expected.items()}
            assert not wrong, f"acknowledged puts are lost or changed: {sorted(wrong)}"

    async def _expire_lease(self) -> None:
        async def put_with_lease() -> None:
            await self._client.put("leased", "", lease=await self._client.lease(1))

        await self._retry("grant a lease", put_with_lease)
        polls, term = 0, 0
        while await self._retry("read", partial(self._client.get, "leased")):
            # Count polls rather than seconds, and start over when an election does.
            status = await self._retry("report status", self._client.maintenance.status)
            polls, term = polls + 1 if status.raft_term == term else 0, status.raft_term
            assert polls < LEASE_WAIT_S / POLL_S, "a lease did not expire"
            await asyncio.sleep(POLL_S)

    async def _retry(self, step: str, call: Callable[[], Awaitable[T]]) -> T:
        """Repeat a call while the members start or elect a leader."""
        deadline = time.monotonic() + self._wait_s
        while True:
            for member in self._members:
                member.check_running()
            try:
                return await call()
            except (ApiError, TransportError, Unavailable) as exc:
                if time.monotonic() > deadline:
                    log = self._members[0].log_tail()
                    raise AssertionError(f"failed to {step}: {exc}\n{log}") from exc
                await asyncio.sleep(POLL_S)


def run_script(harness: PluginUnderTest, root: Path) -> None:
    for name in [
        name for name in os.environ if name.startswith(("ETCD_", "REVSTORE_"))
    ]:
        del os.environ[name]  # The members must not pick up the user's configuration.
    _make_discoverable(harness, root)
    for module in PRELOADED:
        with suppress(ImportError):
            import_module(module)
    gc.freeze()  # Collections in the members would copy every inherited page.
    asyncio.run(Script(harness, root).run())


def _make_discoverable(harness: PluginUnderTest, root: Path) -> None:
    """Give the plugin an entry point if it was loaded from a bare module."""
    kind, name = harness.subject.kind, harness.subject.name
    if any(report.name == name for report in PluginManager().all()):
        return
    version = harness.plugin.api_version or API_VERSION
    plugin = msgspec.structs.replace(harness.plugin, api_version=version)
    module = sys.modules["conformance_subject"] = ModuleType("conformance_subject")
    hook = hookimpl(lambda register: register(plugin))
    setattr(module, f"revstore_register_{kind}", hook)
    metadata = root / "conformance_subject-0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Name: conformance-subject\nVersion: 0\n")
    (metadata / "entry_points.txt").write_text(
        f"[revstore]\n{name} = {module.__name__}"
    )
    sys.path.append(str(root))


def _reserve_port() -> tuple[int, socket.socket]:
    """Return a free port. On Linux, the socket keeps it free for the member alone."""
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    port = holder.getsockname()[1]
    if sys.platform != "linux":
        holder.close()
    return port, holder


def _exit_when_closed(pipe: int) -> None:
    os.read(pipe, 1)
    os._exit(1)


if __name__ == "__main__":
    PluginUnderTest.child_main()
