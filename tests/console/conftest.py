"""One server for all tests of the console."""

from __future__ import annotations

import pytest

import revstore
from tests.support.server import start_server


@pytest.fixture(scope="package")
def server(tmp_path_factory):
    with start_server("memory", tmp_path_factory.mktemp("console") / "data") as process:
        yield process


@pytest.fixture(scope="package")
def store(server):
    with revstore.connect(server.url, timeout_s=60) as client:
        yield client
