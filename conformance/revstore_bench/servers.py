"""Runs revstore and etcd servers and clusters, with default (durable) settings."""

from __future__ import annotations

import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TypeVar

from google.protobuf.message import Message

from revstore.common.ports import reserve_port
from revstore.proto import rpc_pb2
from revstore_bench import cgroups
from revstore_bench.connection import TIMEOUT_S, Connection, LoadError
from revstore_bench.environment import without_settings
from revstore_bench.parts import CONSENSUS, PEER_TRANSPORT, TRANSPORT, log_service
from revstore_bench.processes import MeasurementError
from revstore_bench.remote import PROBE_KEY, PUT, put_all, put_op
from revstore_bench.subjects import ETCD, REVSTORE, Subject
from revstore_bench.volumes import Volume
from revstore_member.server.self_signed import self_signed_pair

STATUS = "/etcdserverpb.Maintenance/Status"
MEMBER_ADD = "/etcdserverpb.Cluster/MemberAdd"
STOP_TIMEOUT_S = 30.0

T = TypeVar("T")


def wait_for(
    what: str,
    poll: Callable[[], T | None],
    interval_s: float = 0.02,
    timeout_s: float = TIMEOUT_S,
) -> T:
    """Poll until the result is truthy, and return it."""
    deadline = time.monotonic() + timeout_s
    while not (result := poll()):
        if time.monotonic() > deadline:
            raise MeasurementError(f"timed out waiting for {what}")
        time.sleep(interval_s)
    return result


class BenchServer:
    """A server process that can be killed and restarted."""

    def __init__(
        self,
        command: list[str],
        port: int,
        ca_file: str,
        log: Path,
        group: Path | None = None,
        channel_url: str = "",
    ) -> None:
        self.channel_url = channel_url
        """Where the subject's transport listens, if it has chosen one."""
        self._command = command
        self._launcher = cgroups.launcher(group) if group else []
        self.port = port
        self._ca_file = ca_file
        self._log = log
        self.start()

    def start(self) -> None:
        """Start the process without waiting for it to become ready."""
        with self._log.open("ab") as out:
            # A separate session shields the server from Ctrl-C, so we can stop it.
            self._process = subprocess.Popen(
                [*self._launcher, *self._command],
                stdout=out,
                stderr=out,
                env=without_settings(),
                start_new_session=True,
            )
        self.pid = self._process.pid

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def stop(self) -> None:
        self._process.terminate()
        self._process.send_signal(signal.SIGCONT)  # It may be suspended.
        try:
            self._process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.kill()

    @property
    def url(self) -> str:
        return f"{'https' if self._ca_file else 'http'}://127.0.0.1:{self.port}"

    def restart(self) -> None:
        """Stop and start the only member, and wait until it accepts writes."""
        self.stop()
        self.start()
        wait_for("the restart", self.is_leader)

    def request(
        self, path: str, message: Message | None = None, timeout_s: float = TIMEOUT_S
    ) -> bytes:
        with Connection(self.port, self._ca_file, timeout_s=timeout_s) as connection:
            return connection.request(path, message)

    def put_all(self, keys: Iterable[bytes], value: bytes) -> None:
        with Connection(self.port, self._ca_file) as connection:
            put_all(connection, (put_op(key, value) for key in keys))

    def log_lines(self) -> list[str]:
        return self._log.read_text(errors="replace").splitlines()

    def status(self) -> rpc_pb2.StatusResponse:
        """Return the member's status, which is empty while it is unreachable."""
        if self._process.poll() is not None:
            text = self._log.read_text(errors="replace")[-2000:]
            raise RuntimeError(f"{self._command[0]} exited: {text}")
        with suppress(LoadError, OSError):
            return rpc_pb2.StatusResponse.FromString(self.request(STATUS))
        return rpc_pb2.StatusResponse()

    def wait_until_applied(self, index: int, timeout_s: float = TIMEOUT_S) -> None:
        status = self.status
        wait_for("the log", lambda: status().raftAppliedIndex >= index, 0.02, timeout_s)

    def check_connections(self) -> None:
        """Raise MeasurementError if the server has logged that it dropped a client.

        Clients retry, so the results alone would not show it.
        """
        for line in self.log_lines():
            if "connection ended" in line and "warn" in line.lower():
                raise MeasurementError(f"the server dropped a client: {line}")

    def accepts_put(self) -> bool:
        with suppress(LoadError, OSError):
            return bool(self.request(PUT, rpc_pb2.PutRequest(key=PROBE_KEY)))
        return False

    def is_leader(self) -> bool:
        status = self.status()
        return 0 != status.leader == status.header.member_id and self.accepts_put()


class BenchCluster:
    """One or more running members. The constructor waits for a leader."""

    def __init__(
        self,
        subject: Subject,
        directory: Path,
        members: int = 1,
        tls: bool = False,
        flags: Sequence[str] = (),
        volumes: Sequence[Volume] = (),
    ) -> None:
        """Start the members, each on its own of the ``volumes`` if there are any."""
        self._groups = {f"m{n}": volume.group for n, volume in enumerate(volumes)}
        self._parts = subject.parts
        self._resources = ExitStack()
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.ca_file = ""
        if subject.backend == ETCD:
            self._command = ["etcd", "--log-level=error", *flags]
        else:
            self._command = [*REVSTORE, "serve", *subject.flags(), *flags]
        if tls:
            self.ca_file, key = self_signed_pair(directory, ["127.0.0.1"], 1)
            self._command += [f"--cert-file={self.ca_file}", f"--key-file={key}"]
        peers = {f"m{n}": self._peer_url() for n in range(members)}
        self.members: list[BenchServer] = []
        try:
            service = log_service(self._parts.get(CONSENSUS), directory)
            log_flags = self._resources.enter_context(service)
            self._command += log_flags
            self.members.extend(self.spawn(name, peers, "new") for name in peers)
            self.leader()
            # With an external log, the first member leads before the others have joined.
            for member in self.members if log_flags else ():
                wait_for("all members", member.accepts_put)
        except BaseException:
            self.close()
            raise

    def _peer_url(self) -> str:
        if transport := self._parts.get(PEER_TRANSPORT):
            return transport.url(reserve_port())
        return f"http://127.0.0.1:{reserve_port()}"

    def spawn(self, name: str, peers: dict[str, str], state: str) -> BenchServer:
        """Start a member without tracking it. ``peers`` maps names to peer URLs."""
        port = reserve_port()
        url = f"{'https' if self.ca_file else 'http'}://127.0.0.1:{port}"
        transport = self._parts.get(TRANSPORT)
        channel_url = transport.url(reserve_port()) if transport else ""
        command = [
            *self._command,
            f"--name={name}",
            f"--data-dir={self.directory / name}",
            f"--listen-client-urls={','.join(filter(None, [url, channel_url]))}",
            f"--advertise-client-urls={url}",
            f"--listen-peer-urls={peers[name]}",
            f"--initial-advertise-peer-urls={peers[name]}",
            f"--initial-cluster={','.join(map('='.join, peers.items()))}",
            f"--initial-cluster-state={state}",
        ]
        group = self._groups.get(name)
        log = self.directory / f"{name}.log"
        return BenchServer(command, port, self.ca_file, log, group, channel_url)

    def spawn_learner(self) -> tuple[int, BenchServer]:
        """Add a learner and start it, without tracking it; also return its ID."""
        peer = self._peer_url()
        add = rpc_pb2.MemberAddRequest(peerURLs=[peer], isLearner=True)
        response = self.leader().request(MEMBER_ADD, add)
        added = rpc_pb2.MemberAddResponse.FromString(response)
        name = f"learner{added.member.ID}"
        peers = {member.name or name: member.peerURLs[0] for member in added.members}
        return added.member.ID, self.spawn(name, peers, "existing")

    def leader(self) -> BenchServer:
        """Wait until a leader accepts writes, and return it."""
        members = self.members
        is_leader = BenchServer.is_leader
        return wait_for("a leader", lambda: next(filter(is_leader, members), None))

    @property
    def pids(self) -> tuple[int, ...]:
        return tuple(member.pid for member in self.members)

    def close(self) -> None:
        # Ctrl-C during one member's stop must not leave the rest running.
        with self._resources:
            for member in reversed(self.members):
                self._resources.callback(member.stop)


def run_command(arguments: Sequence[str], pids: list[int]) -> str:
    """Run a revstore command, listing it in ``pids`` meanwhile; return its output."""
    pipe = subprocess.PIPE
    command = [*REVSTORE, *arguments]
    with subprocess.Popen(
        command, stdout=pipe, stderr=pipe, text=True, env=without_settings()
    ) as process:
        pids.append(process.pid)
        output, errors = process.communicate()
        pids.remove(process.pid)
    if process.returncode:
        raise MeasurementError(f"revstore {arguments[0]} failed: {errors[-300:]}")
    return output


def require_disk(directory: Path, size: float) -> None:
    if shutil.disk_usage(directory).free < size:
        advice = "use --directory, or less data"
        raise MeasurementError(f"needs {size / 1e9:.0f} GB of disk; {advice}")


def disk_mb(directory: Path) -> float:
    blocks = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # A running store deletes files.
            blocks += path.stat().st_blocks
    return blocks * 512 / 1e6
