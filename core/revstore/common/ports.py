"""Ports for servers that another process is about to start."""

from __future__ import annotations

import socket


def reserve_port() -> int:
    """Return a free loopback port that the system gives to nobody else for a minute.

    A port that was merely found free can go to any connection before the server binds it.
    The side that closes a connection first keeps its port in TIME_WAIT, and a server
    can still bind such a port if it sets SO_REUSEADDR.
    """
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        with socket.create_connection(address):
            listener.accept()[0].close()
    return int(address[1])
