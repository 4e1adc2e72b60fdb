"""Run a real single-member etcd cluster."""

from __future__ import annotations

import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from revstore.common.ports import reserve_port
from tests.support.process import READY_S, format_flags, system_tool
from tests.support.repository import REPOSITORY
from tests.support.server import ServerProcess

ETCD = system_tool("etcd")
NO_ETCD = "no etcd on this machine (Debian: apt-get install etcd-server)"
TOOLS = REPOSITORY / ".tools" / "bin"
NO_TOOLS = "etcd 3.7 is not built (make tools; needs Go)"
READY = "serving client traffic "


def module_source(module: str) -> Path:
    """Return the source of a Go module that ``make tools`` has fetched, or skip."""
    if (go := shutil.which("go")) is None:
        pytest.skip(NO_TOOLS)
    command = [go, "list", "-m", "-f", "{{.Dir}}", module]
    folder = REPOSITORY / "tests" / "tools" / "etcd"
    result = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    if not result.stdout.strip():
        pytest.skip(NO_TOOLS)
    return Path(result.stdout.strip())


def free_ports(count: int) -> list[int]:
    """Return distinct ports on 127.0.0.1, reserved for servers that start soon."""
    return [reserve_port() for _ in range(count)]


def tool(name: str) -> str | None:
    """Return the path of etcd 3.7's etcd, etcdctl, etcdutl or benchmark, if built."""
    path = TOOLS / name
    return str(path) if path.exists() else None


needs_etcd = pytest.mark.skipif(ETCD is None, reason=NO_ETCD)
needs_tools = pytest.mark.skipif(tool("etcd") is None, reason=NO_TOOLS)


class EtcdProcess(ServerProcess):
    """An etcd server, which keeps its address across restarts."""

    clean_exits = (0, -signal.SIGTERM)  # etcd re-raises the signal after shutdown.

    def wait_ready(self, timeout_s: float = READY_S) -> None:
        self.wait_for_log(lambda text: READY in text or None, timeout_s)


def start_etcd(
    data_dir: Path, *, binary: str | None = ETCD, **flags: object
) -> EtcdProcess:
    """Start etcd on free loopback ports; use the result as a context manager.

    ``binary`` is ``ETCD`` (Debian's) or ``tool("etcd")`` (3.7).
    """
    assert binary is not None, NO_ETCD
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    options: dict[str, object] = {
        "data_dir": data_dir,
        "name": "m",
        "listen_client_urls": client,
        "advertise_client_urls": client,
        "listen_peer_urls": peer,
        "initial_advertise_peer_urls": peer,
        "initial_cluster": f"m={peer}",
        "logger": "zap",
        **flags,
    }
    command = [binary, *format_flags(**options)]
    etcd = EtcdProcess(command, data_dir.with_name(f"{data_dir.name}.log"), None)
    etcd.url = client
    etcd.start()
    return etcd
