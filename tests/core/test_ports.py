"""Reserving a port for another process."""

import socket
import sys

import pytest

from revstore.common.ports import reserve_port


@pytest.mark.skipif(sys.platform != "linux", reason="relies on Linux's choice of ports")
def test_a_reserved_port_goes_only_to_a_server_that_names_it():
    """Without the reservation, some tens of these sockets would get such a port."""
    reserved = {reserve_port() for _ in range(100)}
    assert len(reserved) == 100
    for _ in range(3000):
        with socket.create_server(("127.0.0.1", 0)) as other:
            assert other.getsockname()[1] not in reserved
    for port in reserved:
        socket.create_server(("127.0.0.1", port)).close()
