"""PostgreSQL servers, and clusters of ``revstore serve`` processes that use them."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

import pytest

import revstore
from revstore_postgres.temporary import (
    NOT_INSTALLED,
    LocalServer,
    find_programs,
    local_server,
)
from tests.support.cluster import Cluster, MemberProcess

psycopg = pytest.importorskip("psycopg")


@contextmanager
def running_server(
    primary: LocalServer | None = None, *, standby: bool = True, **settings: object
) -> Iterator[LocalServer]:
    """Run a new server, or a standby of ``primary``; skip if there is no PostgreSQL."""
    if find_programs() is None:
        pytest.skip(NOT_INSTALLED)
    with local_server() as server:
        server.create(primary, standby=standby)
        server.start(**settings)
        yield server


def running_copy(source: LocalServer) -> AbstractContextManager[LocalServer]:
    """Run an independent physical copy of a server, which keeps even its timeline."""
    return running_server(source, standby=False, synchronous_standby_names="")


def query(server: LocalServer, statement: str, *values: object) -> list[Any]:
    """Run a statement as the superuser and return its rows."""
    with psycopg.connect(server.url, autocommit=True) as connection:
        cursor = connection.execute(statement, values or None)
        return cursor.fetchall() if cursor.description else []


def postgres_flags(url: str, store: str) -> list[str]:
    return [
        "--consensus=postgres",
        f"--set=postgres.url={url}",
        f"--set=postgres.store={store}",
    ]


class PostgresCluster(Cluster):
    """Members that know only the database, not each other."""

    def __init__(
        self,
        path: Path,
        url: str,
        store: str = "default",
        backends: Sequence[str] = ("lmdb", "rocksdb", "memory"),
        flags: Sequence[str] = (),
    ) -> None:
        super().__init__(path, backends, [*postgres_flags(url, store), *flags])

    def command(self, member: MemberProcess, *flags: str) -> list[str]:
        command = super().command(member, *flags)
        return [word for word in command if not word.startswith("--initial-cluster=")]

    def new_member(
        self, name: str, *flags: str, backend: str = "lmdb"
    ) -> MemberProcess:
        """Return another member, which has not been started."""
        member = MemberProcess(name, self.path, backend, self.hosts())
        member.command = self.command(member, *flags)
        self.members[name] = member
        return member

    def run(self, member: MemberProcess, *flags: str) -> MemberProcess:
        """Start a member with these extra flags, and wait until it is ready."""
        member.command = self.command(member, *flags)
        member.spawn()
        self.await_ready(member)
        return member

    def refusal(self, member: MemberProcess, *flags: str) -> str:
        """Start a member that must fail, and return its log."""
        member.command = self.command(member, *flags)
        member.spawn()
        assert member.wait() != 0, member.run_log_text
        return member.run_log_text


def wipe(member: MemberProcess) -> None:
    """Kill a member and delete its data directory."""
    member.kill()
    shutil.rmtree(member.data_dir)


def connect(member: MemberProcess) -> Any:
    """Return a client of this member only."""
    return revstore.connect(member.tcp_url, timeout_s=60)
