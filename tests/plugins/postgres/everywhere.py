"""A pytest plugin that puts every server from ``start_server`` on PostgreSQL.

Usage: python -m pytest -p tests.plugins.postgres.everywhere tests/plugins/library/store
"""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import sha1

import pytest

from tests.support.process import REVSTORE
from tests.support.server import ServerProcess
from tests.support.servers.postgres import postgres_flags, running_server


@pytest.fixture(scope="session", autouse=True)
def _servers_use_postgres() -> Iterator[None]:
    spawn = ServerProcess.spawn

    def spawn_on_postgres(server: ServerProcess) -> None:
        store = sha1(bytes(server.log_path)).hexdigest()
        flags = postgres_flags(database.url, store)
        if REVSTORE in server.command:  # etcd runs as a ServerProcess too.
            server.command += [flag for flag in flags if flag not in server.command]
        spawn(server)

    with running_server(fsync="off") as database, pytest.MonkeyPatch.context() as patch:
        patch.setattr(ServerProcess, "spawn", spawn_on_postgres)
        yield
