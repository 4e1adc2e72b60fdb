"""Starts a server of either kind for one test."""

import pytest

from tests.support.etcd import ETCD, needs_tools, start_etcd, tool
from tests.support.server import start_server

FAST_ELECTION = {"heartbeat_interval": 10, "election_timeout": 100}
ETCD_KIND = pytest.param("etcd-3.7", marks=[pytest.mark.etcd, needs_tools])


def start(kind, directory, **flags):
    """Start a test's own etcd of a version, or revstore on a backend."""
    if kind.startswith("etcd"):
        binary = ETCD if kind == "etcd-3.4" else tool("etcd")
        return start_etcd(
            directory, binary=binary, bcrypt_cost=4, **FAST_ELECTION, **flags
        )
    return start_server(kind, directory, bcrypt_cost=4, **flags)
