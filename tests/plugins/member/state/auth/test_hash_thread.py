"""Password hashing in a server does not share a thread with storage."""

from __future__ import annotations

import json
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.server import start_server


@pytest.mark.slow
def test_endless_hash_blocks_only_its_call(tmp_path: Path) -> None:
    """While a hash runs for hours, the worker thread is free and SIGTERM works."""
    with (
        start_server("lmdb", tmp_path / "data", bcrypt_cost=31) as server,
        closing(HTTPConnection(server.address, timeout=60)) as slow,
        closing(HTTPConnection(server.address, timeout=60)) as other,
    ):
        user = json.dumps({"name": "ann", "password": "x"})
        slow.request("POST", "/v3/auth/user/add", user)
        for path in ("/v3/kv/put", "/v3/maintenance/defragment"):
            other.request("POST", path, '{"key": "YQ=="}')
            response = other.getresponse()
            assert response.status == 200, response.read()
            response.read()
        slow.close()
        assert server.stop() == 0
