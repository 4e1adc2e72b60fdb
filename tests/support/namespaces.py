"""Per-member network namespaces, for partitions and packet loss.

Each member runs in a Linux network namespace attached to one bridge. Clients are on the
bridge itself, so only ``carry`` cuts them off. Requires root and iproute2.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from typing import Self

NO_NAMESPACES = "network namespaces need root, Linux and iproute2"


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True, timeout=30)


def namespaces_work() -> bool:
    """Return whether this process can create network namespaces and bridges."""
    if os.geteuid() != 0 or shutil.which("ip") is None:
        return False
    name = f"rvt{os.getpid()}"
    try:
        _run("ip", "netns", "add", name)
        _run("ip", "netns", "del", name)
        _run("ip", "link", "add", name, "type", "bridge")
        _run("ip", "link", "del", name)
    except (subprocess.SubprocessError, OSError):
        return False
    return True


class Network:
    """The bridge and the namespaces; a context manager that removes them."""

    def __init__(self, number: int = 0) -> None:
        pid = os.getpid()
        self._name = f"rv{pid}{chr(97 + number)}"
        self._net = f"10.{64 + (pid >> 8) % 128}.{pid & 0xFF}"
        self._count = number * 20
        self._hosts: list[str] = []

    def __enter__(self) -> Self:
        _run("ip", "link", "add", self._name, "type", "bridge")
        address = f"{self._net}.{self._count + 200}/24"
        _run("ip", "addr", "add", address, "dev", self._name)
        _run("ip", "link", "set", self._name, "up")
        return self

    def __exit__(self, *_: object) -> None:
        for host in self._hosts:
            _run("ip", "netns", "del", self.namespace(host))
        _run("ip", "link", "del", self._name)

    def host(self) -> str:
        """Create a namespace and return its address."""
        self._count += 1
        host = f"{self._net}.{self._count}"
        namespace, veth = self.namespace(host), self._veth(host)
        _run("ip", "netns", "add", namespace)
        _run(
            *("ip", "link", "add", veth, "type", "veth"),
            *("peer", "name", "eth0", "netns", namespace),
        )
        _run("ip", "link", "set", veth, "master", self._name, "up")
        inside = ("ip", "-n", namespace)
        _run(*inside, "addr", "add", f"{host}/24", "dev", "eth0")
        _run(*inside, "link", "set", "eth0", "up")
        _run(*inside, "link", "set", "lo", "up")
        self._hosts.append(host)
        return host

    def namespace(self, host: str) -> str:
        """The name of an address's namespace."""
        return f"{self._name}-{host.rpartition('.')[2]}"

    def _veth(self, host: str) -> str:
        return f"{self._name}x{host.rpartition('.')[2]}"

    def prefix(self, host: str) -> tuple[str, ...]:
        """Return the command prefix for running in a host's namespace."""
        return ("ip", "netns", "exec", self.namespace(host))

    def block(self, source: str, target: str) -> None:
        """Drop packets from ``source`` to ``target``, in that direction only."""
        inside = ("ip", "-n", self.namespace(source))
        _run(*inside, "route", "add", "blackhole", f"{target}/32")

    def unblock(self, source: str, target: str) -> None:
        """Undo ``block``."""
        inside = ("ip", "-n", self.namespace(source))
        _run(*inside, "route", "del", "blackhole", f"{target}/32")

    def carry(self, host: str, carried: bool) -> None:
        """Forward or silently drop all of a host's traffic; the link stays up."""
        state = "3" if carried else "0"
        _run("bridge", "link", "set", "dev", self._veth(host), "state", state)
