"""The log's client: options, credentials, timeouts, unknown outcomes and trimming."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from revstore.errors import ConfigError, FormatError, Unavailable
from revstore.interfaces.external_log import ExternalLog, LogSnapshot
from revstore_postgres import statements
from revstore_postgres.temporary import USER, LocalServer
from tests.plugins.postgres.proxy import proxy_for
from tests.plugins.postgres.support import TERM, batch, lead
from tests.support.process import wait_for
from tests.support.servers.postgres import psycopg, query, running_server
from tests.support.tls.authority import Authority

pytestmark = pytest.mark.slow

Open = Callable[..., ExternalLog]


def test_lost_reply(database: LocalServer, open_log: Open) -> None:
    """An append that commits without a reply fails, and its retry stores nothing new."""
    with proxy_for(database) as proxy:
        log = lead(open_log(f"{proxy.url}?sslmode=disable"))
        proxy.lose_reply_to = b"marker"
        with pytest.raises(Unavailable):
            log.append(TERM, 0, batch(1, b"marker"))
        wait_for(lambda: log.head().last_index == 1, "the commit")
        assert log.append(TERM, 0, batch(1, b"marker")).last_index == 1
        assert log.read(0, 1 << 20)[1] == [batch(1, b"marker")]


def test_silent_server(database: LocalServer, open_log: Open) -> None:
    """A call to a server that does not respond times out, or ends with ``close``."""
    with proxy_for(database) as proxy, ThreadPoolExecutor(1) as thread:
        patient, hasty = lead(open_log(proxy.url)), open_log(proxy.url, timeout_s=0.5)

        def reconnects() -> bool:
            try:
                return hasty.head().term == TERM
            except Unavailable:
                return False

        wait_for(reconnects, "a connection")
        proxy.is_frozen = True
        stuck = thread.submit(patient.head)
        with pytest.raises(Unavailable, match=r"did not respond in 0\.5 s"):
            hasty.head()
        patient.close()
        assert "did not respond" not in f"{stuck.exception()}"
        assert isinstance(stuck.exception(), Unavailable)
        proxy.is_frozen = False
        wait_for(reconnects, "a new connection")


def test_unreplicated_commit(database: LocalServer, open_log: Open) -> None:
    """A commit that skips the standby fails, even with synchronous_commit=off."""
    waiting = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    with running_server(synchronous_commit="off") as server:
        log = lead(open_log(server.url))
        assert ["no synchronous_standby_names" in text for text in log.warnings()] == [
            True
        ]
        server.stop()
        server.start(synchronous_commit="off", synchronous_standby_names="absent")
        log = open_log(server.url)
        assert log.warnings() == []
        with ThreadPoolExecutor(1) as thread:
            append = thread.submit(log.append, TERM, 0, batch(1))
            cancel = f"SELECT pg_cancel_backend(pid) {waiting}"
            wait_for(lambda: append.done() or query(server, cancel), "the commit")
            with pytest.raises(Unavailable, match="synchronous replication"):
                append.result()
        assert (log.head().last_index, log.head().commit_index) == (1, 0)
    assert any("fsync=off" in text for text in open_log(database.url).warnings())


@pytest.mark.parametrize("weakened_by", ["a reload", "hidden warnings"])
def test_settings_cannot_weaken_a_commit(weakened_by: str, open_log: Open) -> None:
    """No setting of the server makes a commit pass that the standby does not have."""
    with running_server(fsync="off") as server:
        lead(open_log(server.url))
        server.stop()
        is_hiding = weakened_by == "hidden warnings"
        level = "error" if is_hiding else "notice"
        server.start(synchronous_standby_names="absent", client_min_messages=level)
        log = open_log(server.url)
        log.head()
        if not is_hiding:
            query(server, "ALTER SYSTEM SET synchronous_commit = off")
            query(server, "SELECT pg_reload_conf()")
            show = "SHOW synchronous_commit"
            wait_for(lambda: query(server, show) == [("off",)], "the reload")
        with ThreadPoolExecutor(1) as thread:
            append = thread.submit(log.append, TERM, 0, batch(1))
            cancel = """SELECT pg_cancel_backend(pid) FROM pg_stat_activity
                WHERE wait_event = 'SyncRep'"""
            wait_for(lambda: append.done() or query(server, cancel), "the commit")
            with pytest.raises(Unavailable, match="synchronous replication"):
                append.result()


def test_serialization_failures(database: LocalServer, open_log: Open) -> None:
    """Statements that conflict at the serializable level are retried."""
    url = f"{database.url}?options=-cdefault_transaction_isolation%3Dserializable"
    log = lead(open_log(url))
    with ThreadPoolExecutor(1) as thread:
        with psycopg.connect(database.url) as rival:
            rival.execute("UPDATE revstore_stores SET upload = upload + 1")
            append = thread.submit(log.append, TERM, 0, batch(1))
            blocked = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
            wait_for(lambda: query(database, blocked), "the conflict")
        assert append.result().last_index == 1


def test_tables_stay_bounded(
    database: LocalServer, open_log: Open, store_name: str
) -> None:
    """Two snapshots and their log remain, however many uploads finish or fail."""
    log = lead(open_log(database.url, snapshot_bytes=1000))
    [(store_id,)] = query(
        database, "SELECT id FROM revstore_stores WHERE name = %s", store_name
    )

    def rows(table: str) -> int:
        count = f"SELECT count(*) FROM {table} WHERE store_id = %s"
        return query(database, count, store_id)[0][0]

    def interrupted() -> Iterator[bytes]:
        yield b"orphan"
        raise Unavailable("the member was stopped")

    saved = 0
    for index in range(1, 61):
        if log.append(TERM, index - 1, batch(index, bytes(100))).needs_snapshot:
            with pytest.raises(Unavailable):
                log.save_snapshot(LogSnapshot(index, TERM, interrupted()))
            log.save_snapshot(LogSnapshot(index, TERM, [b"one", b"two"]))
            saved += 1
    assert (saved, rows("revstore_log"), rows("revstore_snapshots")) == (12, 5, 4)
    log.destroy()
    assert (rows("revstore_log"), rows("revstore_snapshots")) == (0, 0)


def test_trimming_is_bounded_by_size(
    database: LocalServer, open_log: Open, store_name: str
) -> None:
    """One statement deletes only a few large batches, so it fits in the time limit."""
    log = lead(open_log(database.url))
    for index in range(1, 8):
        log.append(TERM, index - 1, batch(index, bytes(statements.TRIM_BYTES // 2)))
    [(store_id,)] = query(
        database, "SELECT id FROM revstore_stores WHERE name = %s", store_name
    )
    trim = statements.render(statements.TRIM_LOG, "public", 5, has_values=True)
    trim %= {"id": store_id, "index": 5}
    assert [len(query(database, trim)) for _ in range(4)] == [2, 2, 1, 0]
    assert log.read(0, 1)[1][0].first_index == 6


def test_newer_format(database: LocalServer, open_log: Open, store_name: str) -> None:
    """A store in a newer format is refused."""
    log = lead(open_log(database.url))
    query(database, "UPDATE revstore_stores SET format = 2 WHERE name = %s", store_name)
    with pytest.raises(FormatError, match="upgrade revstore"):
        log.head()


def test_libpq_environment_and_tls(
    open_log: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """libpq's variables, password file and certificate checks all apply."""
    authority = Authority(tmp_path)
    authority.sign("server", "server", "IP:127.0.0.1")
    with running_server() as server:
        server.stop()
        for source in authority.key_pair("server"):
            copy = shutil.copy(source, server.data)
            shutil.chown(copy, server.data.owner())
        server.start(ssl="on")
        passwords = tmp_path / "pgpass"
        passwords.touch(0o600)
        passwords.write_text(f"*:*:*:{USER}:{server.password}\n")
        for name, value in {
            "PGHOST": "127.0.0.1",
            "PGPORT": server.port,
            "PGUSER": USER,
            "PGDATABASE": "postgres",
            "PGPASSFILE": passwords,
            "PGSSLMODE": "verify-full",
            "PGSSLROOTCERT": authority.path("ca.crt"),
        }.items():
            monkeypatch.setenv(name, f"{value}")
        lead(open_log(""))
        with pytest.raises(ConfigError, match="password authentication failed"):
            open_log("password=wrong-password").head()
        (tmp_path / "other").mkdir()
        stranger = Authority(tmp_path / "other").path("ca.crt")
        with pytest.raises(ConfigError, match="certificate verify failed"):
            open_log(f"sslrootcert={stranger}").head()


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://me:hunter%zzTWO@127.0.0.1/db",
        "postgresql://me:hunter@TWO@127.0.0.1/db",
        "postgresql://me:hunter/TWO@127.0.0.1/db",
        "postgresql://me:hunterTWO@[::1/db",
        "postgres:/me:hunterTWO@127.0.0.1/db",
        "host=127.0.0.1 password=hunter TWO",
        "mysql://me:hunterTWO@127.0.0.1/db",
    ],
)
def test_malformed_url(open_log: Open, url: str) -> None:
    """A malformed URL is rejected at once, without showing any part of the password."""
    with pytest.raises(ConfigError, match=r"postgres\.url") as error:
        open_log(url)
    assert "hunter" not in f"{error.value.args}"
    assert "TWO" not in f"{error.value.args}"
    assert error.value.__cause__ is None
