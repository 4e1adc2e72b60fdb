"""Per-member network namespaces, for partitions and packet loss.

Each member runs in a Linux network namespace attached to one bridge. Clients are on the
bridge itself, so only ``set_forwarding`` cuts them off. Needs root and iproute2.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from typing import Self

NO_NAMESPACES = "network namespaces need root and Linux"


def _run(command: str) -> None:
    subprocess.run(command.split(), check=True, capture_output=True, timeout=30)


def namespaces_supported() -> bool:
    """Return whether this process can create network namespaces and bridges."""
    if os.geteuid() != 0 or shutil.which("ip") is None:
        return False
    name = f"rvt{os.getpid()}"
    try:
        _run(f"ip netns add {name}")
        _run(f"ip netns del {name}")
        _run(f"ip link add {name} type bridge")
        _run(f"ip link del {name}")
    except (subprocess.SubprocessError, OSError):
        return False
    return True


class Network:
    """A bridge and its namespaces, which are removed when the ``with`` block exits."""

    def __init__(self) -> None:
        pid = os.getpid()
        self._name = f"rv{pid}"
        self._net = f"10.{64 + (pid >> 8) % 128}.{pid & 0xFF}"
        self._hosts: list[str] = []

    def __enter__(self) -> Self:
        _run(f"ip link add {self._name} type bridge")
        _run(f"ip addr add {self._net}.200/24 dev {self._name}")
        _run(f"ip link set {self._name} up")
        return self

    def __exit__(self, *_: object) -> None:
        for host in self._hosts:
            # A namespace ends only with its last socket, and until then its link
            # would keep the next network from using that name.
            _run(f"ip link del {self._veth(host)}")
            _run(f"ip netns del {self.namespace(host)}")
        _run(f"ip link del {self._name}")

    def host(self) -> str:
        """Create a namespace and return its address."""
        host = f"{self._net}.{len(self._hosts) + 1}"
        namespace, veth = self.namespace(host), self._veth(host)
        _run(f"ip netns add {namespace}")
        _run(f"ip link add {veth} type veth peer name eth0 netns {namespace}")
        _run(f"ip link set {veth} master {self._name} up")
        _run(f"ip -n {namespace} addr add {host}/24 dev eth0")
        _run(f"ip -n {namespace} link set eth0 up")
        _run(f"ip -n {namespace} link set lo up")
        self._hosts.append(host)
        return host

    def namespace(self, host: str) -> str:
        """Return the name of a host's namespace."""
        return f"{self._name}-{host.rpartition('.')[2]}"

    def _veth(self, host: str) -> str:
        return f"{self._name}x{host.rpartition('.')[2]}"

    def prefix(self, host: str) -> tuple[str, ...]:
        """Return the command prefix for running in a host's namespace."""
        return ("ip", "netns", "exec", self.namespace(host))

    def block(self, source: str, target: str) -> None:
        """Drop packets from ``source`` to ``target``, in that direction only."""
        _run(f"ip -n {self.namespace(source)} route add blackhole {target}/32")

    def unblock(self, source: str, target: str) -> None:
        """Undo ``block``."""
        _run(f"ip -n {self.namespace(source)} route del blackhole {target}/32")

    def set_forwarding(self, host: str, enabled: bool) -> None:
        """Forward or silently drop all of a host's traffic; the link stays up."""
        _run(f"bridge link set dev {self._veth(host)} state {3 if enabled else 0}")
