"""Finds the addresses from which this process has connected."""

from __future__ import annotations

import os
import socket
from contextlib import suppress

DESCRIPTORS = "/dev/fd"


def own_addresses() -> set[str]:
    """Return the local address of each TCP socket, as a member shows a client's.

    The console has several clients, which open and replace connections by themselves.
    So it asks the operating system; Windows yields nothing.
    """
    addresses = set()
    with suppress(OSError):
        for name in os.listdir(DESCRIPTORS):
            # Most descriptors are no sockets.
            with suppress(OSError):
                addresses.add(_local_address(int(name)))
    return addresses - {""}


def _local_address(descriptor: int) -> str:
    borrowed = socket.socket(fileno=descriptor)
    try:
        if borrowed.family not in (socket.AF_INET, socket.AF_INET6):
            return ""
        host, port, *_ = borrowed.getsockname()
    finally:
        borrowed.detach()
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
