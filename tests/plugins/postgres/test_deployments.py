"""The log's client behind poolers, with several hosts, and on unusual databases."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from socketserver import BaseRequestHandler, TCPServer

import pytest

from revstore.cli.main import main
from revstore.errors import ConfigError, Unavailable
from revstore.interfaces.external_log import DELETED, LogBatch, LogSnapshot
from revstore_postgres import log as log_module
from tests.plugins.postgres.poolers import ROUTES, PgBouncer, Route
from tests.plugins.postgres.proxy import proxy_for
from tests.plugins.postgres.support import (
    TERM,
    batch,
    lead,
    lost_marks,
    require_standby,
    url_at,
)
from tests.support.process import wait_for
from tests.support.servers.postgres import (
    PostgresCluster,
    connect,
    psycopg,
    query,
    running_copy,
    running_server,
)

pytestmark = pytest.mark.slow

WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


@pytest.mark.sample("direct", "pgpool")
@pytest.mark.parametrize("way", ROUTES)
def test_standby_is_awaited_but_never_asked(way, open_log):
    """Reads ignore a standby that lags, and every kind of write waits for it."""
    with ExitStack() as stack:
        primary = stack.enter_context(running_server(fsync="off"))
        standby = stack.enter_context(running_server(primary, fsync="off"))
        require_standby(primary)
        query(standby, "SELECT pg_wal_replay_pause()")
        log = lead(
            open_log(Route(way, primary, [primary.port, standby.port], stack).url)
        )
        for index in range(1, 8):
            assert log.append(TERM, index - 1, batch(index))
            assert log.read(index - 1, 1)[1] == [batch(index)]
            assert log.confirm_loss(7, index, TERM) == ""
        log.save_snapshot(LogSnapshot(7, TERM, [b"state"]))
        assert list(log.load_snapshot()) == [b"state"]
        query(primary, "ALTER SYSTEM SET synchronous_standby_names = 'absent'")
        query(primary, "ALTER SYSTEM SET synchronous_commit = off")
        query(primary, "ALTER SYSTEM SET client_min_messages = error")
        query(primary, "SELECT pg_reload_conf()")
        is_async = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'async'"
        wait_for(lambda: query(primary, is_async), "the reload")
        thread = stack.enter_context(ThreadPoolExecutor(1))
        for write, *arguments in [
            (log.confirm, TERM, 7),
            (log.append, TERM, 7, None),
            (log.append, TERM, 7, batch(8)),
            (lambda: log.claim(log.head(), TERM + 1, 2),),
            (log.confirm_loss, 7, 9, TERM),
            (log.confirm_loss, 7, 0, 0),  # The mark is visible now, but not durable.
        ]:
            call = thread.submit(write, *arguments)
            cancel = f"SELECT pg_cancel_backend(pid) {WAITING}"
            wait_for(lambda: call.done() or query(primary, cancel), "the commit")  # noqa: B023
            with pytest.raises(Unavailable, match="synchronous replication"):
                call.result()


def test_nothing_is_left_in_a_pooled_session(database, open_log):
    """The next client of the pool's only connection finds no setting or statement."""
    state = """SELECT name FROM pg_settings WHERE source = 'session'
        AND name NOT IN ('application_name', 'client_encoding')
        UNION SELECT name FROM pg_prepared_statements"""
    pooler = PgBouncer(database, database.port, "transaction", default_pool_size=1)
    with closing(pooler):
        log = lead(open_log(url := url_at(database, pooler.port)))
        for index in range(1, 10):
            assert log.append(TERM, index - 1, batch(index))
        with psycopg.connect(url, autocommit=True) as other:
            assert other.execute(state).fetchall() == []


@pytest.mark.parametrize("ignored", ["", "options"])
def test_search_path_that_a_pooler_drops(ignored, database, open_log):
    """A schema that would be ignored is refused, with the option that works."""
    pooler = PgBouncer(
        database, database.port, "transaction", ignore_startup_parameters=ignored
    )
    with closing(pooler), pytest.raises(ConfigError, match=r"pooler.*postgres\.schema"):
        open_log(f"{url_at(database, pooler.port)}?options=-csearch_path%3Dx").head()


def test_schemas_keep_stores_apart(database, open_log):
    """A schema's name may have any characters, and one that is missing is refused."""
    schema = 'Odd "%(name)s"; SCHEMA'
    lead(open_log(database.url))
    with pytest.raises(ConfigError, match="does not exist"):
        open_log(database.url, schema=schema).create(7)
    query(database, 'CREATE SCHEMA "Odd ""%(name)s""; SCHEMA"')
    log = lead(open_log(database.url, schema=schema))
    assert log.append(TERM, 0, batch(1))
    assert open_log(database.url).head().last_index == 0


def test_services_have_their_own_addresses(database, open_log, tmp_path, monkeypatch):
    """A service file hides the hosts, so its names tell a store from a copy."""
    settings = psycopg.conninfo.conninfo_to_dict(database.url)
    lines = "".join(f"{name}={value}\n" for name, value in settings.items())
    (tmp_path / "services").write_text(f"[live]\n{lines}[drill]\n{lines}")
    monkeypatch.setenv("PGSERVICEFILE", f"{tmp_path / 'services'}")
    live, drill = lead(open_log("service=live")), open_log("service=drill")
    assert live.address() != drill.address()
    monkeypatch.setenv("PGSERVICE", "live")
    assert open_log("").address() == live.address()


def test_verdicts_need_a_primary(open_log):
    """A standby without the tables or the store cannot say that they were deleted."""
    with running_server(fsync="off") as primary, running_server(primary) as standby:
        query(standby, "SELECT pg_wal_replay_pause()")
        log = lead(open_log(primary.url))
        with pytest.raises(Unavailable, match="read-only"):
            open_log(standby.url).confirm_loss(7, 0, 0)
        query(primary, "DROP TABLE revstore_stores, revstore_log, revstore_snapshots")
        assert log.append(TERM, 0, None) is None
        assert log.confirm_loss(7, 0, 0) == DELETED


def test_replaced_primary_is_not_used(open_log):
    """An old primary that can commit is passed over, also while the new one is down."""
    with running_server(fsync="off") as old:
        lead(open_log(old.url))
        with running_server(old, fsync="off") as new:
            new.promote()
            log = open_log(url_at(old, old.port, new.port))
            assert log.append(TERM, 0, batch(1))
            assert query(new, "SELECT last_index FROM revstore_stores") == [(1,)]
        with pytest.raises(Unavailable, match="replaced by a promoted standby"):
            log.confirm_loss(7, 1, TERM)
        assert lost_marks(old) == []


def test_replaced_primary_is_left(open_log):
    """Once any client has seen the new primary, no write returns from the old one."""
    with (
        running_server(fsync="off") as old,
        running_server(old, fsync="off") as new,
    ):
        url = url_at(old, old.port, new.port)
        log = lead(open_log(url))
        new.promote()
        assert log.append(TERM, 0, batch(1))
        open_log(url).head()
        assert log.append(TERM, 1, batch(2)) is None


@pytest.mark.parametrize("index", range(1, 6))
def test_snapshot_of_another_history(index, database, open_log):
    """A snapshot has its own connection, which may lead to a log without its entry."""
    log = lead(open_log(database.url))
    assert log.append(TERM, 0, LogBatch(TERM, 0, 1, 3, b"data"))
    assert log.claim(log.head(), TERM + 1, 2)
    assert log.append(TERM + 1, 3, LogBatch(TERM + 1, TERM, 4, 5, b"data"))
    term = TERM + (index > 3)
    for other in (term - 1, term + 1):
        with pytest.raises(Unavailable):
            log.save_snapshot(LogSnapshot(index, other, [b"foreign"]))
    assert list(log.load_snapshot()) == []
    log.save_snapshot(LogSnapshot(index, term, [b"own"]))
    assert list(log.load_snapshot()) == [b"own"]


def test_snapshot_beside_an_append(database, open_log, store_name):
    """A snapshot of the last entry is published while the next one commits."""
    log = lead(open_log(database.url))
    assert log.append(TERM, 0, batch(1))
    waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'transactionid'"
    advance = "UPDATE revstore_stores SET last_index = 2 WHERE name = %s"
    with ThreadPoolExecutor(1) as thread, psycopg.connect(database.url) as leader:

        def chunks():
            yield b"state"
            leader.execute(advance, [store_name])

        saved = thread.submit(log.save_snapshot, LogSnapshot(1, TERM, chunks()))
        wait_for(lambda: query(database, waiting), "the snapshot to wait for the row")
        leader.commit()
        saved.result()
    assert list(log.load_snapshot()) == [b"state"]


def test_standby_that_rejects_every_query(database, open_log):
    """A serializable standby is awaited like any other, and used once it is promoted."""
    settings = {"default_transaction_isolation": "serializable", "fsync": "off"}
    with running_server(database, **settings) as standby:
        log = open_log(standby.url)
        with pytest.raises(Unavailable, match="read-only"):
            log.head()
        standby.promote()
        assert lead(log).append(TERM, 0, batch(1))


def test_hosts_that_hang_or_cannot_commit_are_left(open_log):
    """Without timelines to go by, failures and the data lead to the right host."""
    with (
        running_server(fsync="off") as good,
        socket.create_server(("127.0.0.1", 0)) as silent,
    ):
        lead(open_log(good.url))
        with running_server(
            good, standby=False, synchronous_standby_names="x"
        ) as stuck:
            ports = silent.getsockname()[1], stuck.port, good.port
            log = open_log(url_at(good, *ports), timeout_s=1.0)
            with pytest.raises(Unavailable):
                log.append(TERM, 0, batch(1))
            assert log.append(TERM, 0, batch(1))
        with running_copy(good) as stale:
            assert open_log(good.url).append(TERM, 1, batch(2))
            log = open_log(url_at(good, stale.port, good.port))
            assert log.head().last_index == 1
            assert log.confirm_loss(7, 2, TERM) == ""
            assert (log.head().last_index, lost_marks(stale)) == (2, [])


def test_sigterm_while_connecting(tmp_path, database):
    """A member stops by itself, although its host would keep it waiting for an hour."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = url_at(database, silent.getsockname()[1])
        flags = ["--set=postgres.timeout_s=3600"]
        with PostgresCluster(tmp_path, url, flags=flags) as cluster:
            member = cluster.members["a"]
            member.spawn()
            with silent.accept()[0]:
                assert member.stop() == 0


def test_abandoned_statements_do_not_pile_up(database, open_log):
    """However often a write times out behind a lock, at most two wait on the server."""
    log = lead(open_log(database.url, timeout_s=0.3))
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
    with psycopg.connect(database.url) as rival:
        rival.execute("LOCK TABLE revstore_log IN SHARE MODE")
        for _ in range(5):
            with pytest.raises(Unavailable):
                log.append(TERM, 0, batch(1))
        assert query(database, waiting)[0][0] <= 2


def test_long_transaction(database, open_log, monkeypatch):
    """Old row versions do not make a write dearer, and their cause is reported."""
    monkeypatch.setattr(log_module, "LONG_TRANSACTION", 2000)
    pages = """SELECT heap_blks_hit + heap_blks_read, n_tup_upd
        FROM pg_statio_user_tables JOIN pg_stat_user_tables AS s USING (relid)
        WHERE s.schemaname = 'held' AND s.relname = 'revstore_stores'"""
    query(database, "CREATE SCHEMA held")
    log = lead(open_log(database.url, schema="held"))
    query(database, "VACUUM ANALYZE held.revstore_stores")
    with psycopg.connect(database.url) as dump:
        dump.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        assert log.slowdowns() == log.slowdowns() == []
        for index in range(1, 3001):
            assert log.append(TERM, index - 1, batch(index))
        assert log.slowdowns() == []
        [warning] = log.slowdowns()
        assert f"process {dump.info.backend_pid} " in warning
    log.close()
    wait_for(lambda: query(database, pages)[0][1] > 3000, "the statistics")
    [(visited, updates)] = query(database, pages)
    assert visited / updates < 8  # A search by name visits 35.


@pytest.mark.parametrize("encoding", ["SQL_ASCII", "LATIN1"])
def test_encodings(encoding, database, open_log):
    """Warnings and marks are text in any encoding."""
    query(
        database, f"CREATE DATABASE {encoding} TEMPLATE template0 ENCODING {encoding}"
    )
    log = lead(open_log(f"{database.url}?dbname={encoding.lower()}", store="größe"))
    assert any("fsync=off" in text for text in log.warnings())
    assert log.head().lost == ""
    assert log.confirm_loss(7, 1, TERM) == log.head().lost != ""


@pytest.mark.parametrize(
    ("code", "text", "error"),
    [
        ("28P01", "Anmeldung von »me« abgelehnt", ConfigError),
        ("3D000", "base « db » inconnue", ConfigError),
        ("57P03", "der Server startet gerade", Unavailable),
        ("53300", "keine Verbindungen mehr frei", Unavailable),
    ],
)
def test_rejections_in_other_languages(code, text, error, open_log):
    """A wrong role or database stops a starting member, whatever the server's language."""
    fields = f"SFATAL\0C{code}\0M{text}\0\0".encode()

    class Reject(BaseRequestHandler):
        def handle(self):
            self.request.recv(4096)
            self.request.sendall(b"E" + (len(fields) + 4).to_bytes(4) + fields)

    with TCPServer(("127.0.0.1", 0), Reject) as server, ThreadPoolExecutor(1) as thread:
        thread.submit(server.serve_forever, 0.01)
        host = f"127.0.0.1:{server.server_address[1]}"
        try:
            with pytest.raises(error):
                open_log(f"postgresql://me@{host}/db?sslmode=disable").head()
        finally:
            server.shutdown()


def test_slow_commit_only_delays(tmp_path, database, store_name):
    """Writes that queue behind a stall succeed, even if statements time out meanwhile."""
    flags = ["--set=postgres.timeout_s=1.5"]
    with (
        proxy_for(database) as proxy,
        PostgresCluster(
            tmp_path, proxy.url, store_name, ["lmdb"] * 2, flags
        ) as cluster,
        ThreadPoolExecutor(2) as threads,
    ):
        leader, follower = map(cluster.run, cluster.members.values())
        with connect(leader) as first, connect(follower) as second:
            lease = first.lease(100)
            wait_for(lambda: first.time_to_live(lease).ttl_s < 99, "the lease to age")
            with psycopg.connect(database.url) as rival:
                rival.execute("SELECT FROM revstore_stores FOR UPDATE")
                puts = [threads.submit(c.put, "key", "value") for c in (first, second)]
                leader.wait_for_log(lambda text: '"candidate"' in text or None)
            for put in puts:
                put.result()
            assert first.time_to_live(lease).ttl_s < 99


@pytest.mark.parametrize("command", ["config show", "restore x.db", "demo", "ctl du"])
@pytest.mark.parametrize(
    "mistake",
    [
        "--set postgres.url postgresql://me:{}@127.0.0.1:1/db",
        "--set=postgres.url {}",
        "--set postgres.url=host=127.0.0.1 password={}",
        "--consensus postgresql://me:{}@127.0.0.1:1/db",
        "--consensus postgresql://me@tenant:{}@127.0.0.1:1/db",
        "--consensus=postgres --set postgres.store=postgresql://127.0.0.1:1?password={}",
    ],
)
def test_usage_errors_hide_passwords(command, mistake, store_name, capsys):
    """A password is not printed, wherever on the command line it has ended up."""
    assert main([*command.split(), *mistake.format(store_name).split()])
    assert store_name not in "".join(capsys.readouterr())
