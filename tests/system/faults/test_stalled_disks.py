"""Real servers whose disks hang, and that start or stop without their peers."""

from __future__ import annotations

import http.client
import json
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from os import kill
from pathlib import Path
from typing import Any

import pytest

from revstore.interfaces.channel import ChannelOptions, NotSent
from revstore_grpc.transport import GrpcTransport
from tests.support.cluster import ELECTION_MS, Cluster, MemberProcess, free_host
from tests.support.process import wait_for
from tests.support.server import ServerProcess, start_server

pytestmark = pytest.mark.slow

needs_strace = pytest.mark.skipif(not shutil.which("strace"), reason="needs strace")

KEY, OTHER_KEY, TTL = "aw==", "bw==", 3
LOG_STALLED = 'revstore_storage_stalled{part="log"} 1'


def request(
    url: str, path: str, body: object = None, timeout_s: float = 20.0
) -> tuple[int, str]:
    """Return the HTTP status and body; the status is 0 if there was no response."""
    address = url.removeprefix("http://")
    with closing(http.client.HTTPConnection(address, timeout=timeout_s)) as link:
        try:
            method, data = ("GET", None) if body is None else ("POST", json.dumps(body))
            link.request(method, path, data)
            response = link.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException):
            return 0, ""


def call(server: ServerProcess, path: str, **body: object) -> Any:
    """Call the gateway until it succeeds."""

    def attempt() -> str:
        status, text = request(server.url, f"/v3/{path}", body)
        return text if status == 200 else ""

    return json.loads(wait_for(attempt, path))


def start_write(server: ServerProcess) -> None:
    """Send a write that may never complete."""
    request(server.url, "/v3/kv/put", {"key": OTHER_KEY}, 0.5)


def grant(server: ServerProcess) -> str:
    lease = call(server, "lease/grant", TTL=TTL)["ID"]
    call(server, "kv/put", key=KEY, lease=lease)
    return str(lease)


@contextmanager
def renewing(server: ServerProcess, lease: str) -> Iterator[None]:
    """Renew a lease inside the block."""
    done = threading.Event()

    def renew() -> None:
        while not done.wait(TTL / 10):
            request(server.url, "/v3/lease/keepalive", {"ID": lease}, TTL / 3)

    thread = threading.Thread(target=renew)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@contextmanager
def hanging(server: ServerProcess, calls: str = "fsync,fdatasync") -> Iterator[None]:
    """Make a server's system calls hang inside the block."""
    inject = f"inject={calls}:delay_enter=600s"
    command = ["strace", "-f", "-o", "/dev/null", "-e", f"trace={calls}", "-e", inject]
    with subprocess.Popen(
        [*command, "-p", str(server.pid)], stderr=subprocess.PIPE, text=True
    ) as tracer:
        try:
            assert tracer.stderr is not None
            if "attached" not in (line := tracer.stderr.readline()):
                pytest.skip(f"strace cannot attach: {line}")
            yield
        finally:
            tracer.kill()


def wait_until(moment: float) -> None:
    """Let a fault last."""
    threading.Event().wait(moment - time.monotonic())


def leader_id(member: MemberProcess) -> str:
    return f"{int(call(member, 'maintenance/status').get('leader', 0)):x}"


def leader_first(cluster: Cluster) -> list[MemberProcess]:
    members = list(cluster.members.values())
    by_id = {member.member_id: member for member in members}
    leader = wait_for(lambda: by_id.get(leader_id(members[0])), "a leader")
    return sorted(members, key=lambda member: member is not leader)


@needs_strace
@pytest.mark.sample("lmdb")
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_leader_with_stalled_syncs(
    tmp_path: Path, backend: str, long_run: bool, record_property: Any
) -> None:
    """Another member takes over, the lease survives, and the probes say why."""
    with Cluster(tmp_path, [backend] * 3) as cluster:
        cluster.start()
        old, follower, _ = leader_first(cluster)
        with renewing(follower, grant(follower)):
            with hanging(old):
                start = time.monotonic()
                call(follower, "kv/put", key=OTHER_KEY)
                wait_for(
                    lambda: leader_id(follower) not in ("0", old.member_id),
                    "a new leader",
                    poll_s=0.02,
                )
                call(follower, "kv/put", key=OTHER_KEY)
                timeouts = (time.monotonic() - start) * 1000 / ELECTION_MS
                record_property("election timeouts until a new leader", timeouts)
                wait_for(
                    lambda: LOG_STALLED in request(old.url, "/metrics")[1], "stall"
                )
                assert "stalled: the write-ahead log" in request(old.url, "/readyz")[1]
                assert request(old.url, "/health")[0] == 503
                assert request(old.url, "/livez")[0] == 200
                wait_until(start + (60 if long_run else TTL + 1))
            wait_for(lambda: request(old.url, "/readyz")[0] == 200, "recovery")
            assert call(old, "kv/range", key=KEY)["count"] == "1"


@needs_strace
@pytest.mark.parametrize("calls", ["fsync,fdatasync", "pwrite64"])
def test_single_member_keeps_serving(tmp_path: Path, calls: str) -> None:
    """Renewals, reads and probes do not wait for a write that hangs."""
    with start_server("lmdb", tmp_path / "data", election_timeout=500) as server:
        lease = grant(server)
        with renewing(server, lease), hanging(server, calls):
            start_write(server)
            wait_for(lambda: "STALLED" in request(server.url, "/health")[1], "stall")
            assert call(server, "lease/keepalive", ID=lease)["result"]["TTL"] == "3"
            assert call(server, "kv/range", key=KEY)["count"] == "1"


def test_paused_process_keeps_its_leases(tmp_path: Path) -> None:
    """A lease is not charged for SIGSTOP, and expires afterwards."""
    with start_server("lmdb", tmp_path / "data") as server:
        lease = grant(server)
        kill(server.pid, signal.SIGSTOP)
        wait_until(time.monotonic() + TTL + 0.5)
        kill(server.pid, signal.SIGCONT)
        assert call(server, "lease/keepalive", ID=lease)["result"]["TTL"] == "3"
        wait_for(
            lambda: "count" not in call(server, "kv/range", key=KEY), "expiry", 60, 0.2
        )


def has_exited(server: ServerProcess) -> bool:
    """A traced process cannot be reaped until its tracer lets go of it."""
    if server.returncode is not None:
        return True
    return "State:\tZ" in Path(f"/proc/{server.pid}/status").read_text()


@needs_strace
@pytest.mark.parametrize("stuck", ["loop", "close"])
@pytest.mark.long
def test_sigterm_ends_a_stuck_server(
    tmp_path: Path, stuck: str, long_run: bool
) -> None:
    """The process exits at its deadline, and what it acknowledged is still there."""
    if stuck == "close" and not long_run:
        pytest.skip("needs --long")
    backend = "lmdb" if stuck == "loop" else "rocksdb"
    with start_server(backend, tmp_path / "data", election_timeout=500) as server:
        call(server, "kv/put", key=KEY)
        with hanging(server):
            if stuck == "loop":
                start_write(server)  # A lone put is synced on the loop.
            kill(server.pid, signal.SIGTERM)
            stuck_line = "the shutdown is stuck"
            wait_for(
                lambda: stuck_line in server.run_log_text or has_exited(server),
                "the deadline",
                poll_s=0.2,
            )
        assert server.wait() == 1
        server.start()
        assert call(server, "kv/range", key=KEY)["count"] == "1"


async def test_probes_without_a_quorum(tmp_path: Path) -> None:
    """A member that waits for its peers is alive, not ready, and takes no calls."""
    metrics_url = f"http://{free_host()}:2381"
    with Cluster(tmp_path, flags=[f"--listen-metrics-urls={metrics_url}"]) as cluster:
        member = cluster.members["a"]
        member.spawn()
        for url in (metrics_url, member.client_url):
            wait_for(
                lambda url=url: "no leader" in request(url, "/readyz")[1], url, 60, 0.1
            )
            paths = ("/livez", "/health?serializable=true", "/readyz", "/health")
            assert [request(url, path)[0] for path in paths] == [200, 200, 503, 503]
            assert "\netcd_server_has_leader 0" in request(url, "/metrics")[1]
        assert request(member.client_url, "/v3/kv/put", {"key": KEY})[0] == 503
        channel = GrpcTransport().open_channel(member.client_url, ChannelOptions())
        with pytest.raises(NotSent):
            await channel.unary("/etcdserverpb.KV/Put", b"")
        await channel.close()
        assert member.stop() == 0
