"""The private PostgreSQL server of the demo, the tests and the benchmarks."""

from __future__ import annotations

import socket

import pytest

from revstore.errors import ConfigError
from revstore_postgres.temporary import local_server
from tests.support.servers.postgres import running_server

pytestmark = pytest.mark.slow


def test_port_is_reserved_and_a_failed_start_says_why():
    """The port is not free before the start, and the error quotes the server's log."""
    with running_server() as primary, local_server() as server:
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind(("127.0.0.1", server.port))
        server.create(primary)
        with pytest.raises(ConfigError, match=r"FATAL.*no_such_setting"):
            server.start(no_such_setting=1)
