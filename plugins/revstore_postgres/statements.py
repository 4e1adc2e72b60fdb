"""The schema and all SQL statements.

The SQL is plain on purpose: no sequences, advisory locks, triggers or notifications.
Every write is conditional on the store's row, so it is safe at any isolation level.

Each statement is a transaction that carries its own settings, so a pooler may run it on
any connection. ``render`` fills in the words in capitals that are not SQL.
"""

from __future__ import annotations

from functools import lru_cache
from math import ceil

FORMAT = 1
TRIM_BYTES = 4 << 20
"""Data deleted per statement. A statement that always timed out would stop trimming."""

_DURABLY = """(SELECT concat(
    set_config('synchronous_commit', CASE current_setting('synchronous_commit')
        WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true),
    set_config('client_min_messages', 'warning', true),
    set_config('lock_timeout', 'TIMEOUT_MS', true))) IS NOT NULL"""
"""A condition for every write, which holds until its commit has returned. The commit
waits for the standby, and sends the warning if that wait is canceled. An abandoned
statement does not wait for a row forever."""

_ON_PRIMARY = "WITH on_primary AS (DELETE FROM SCHEMA.revstore_log WHERE false)"
"""Makes a query a write of nothing. Poolers send it to the primary, and a standby
rejects it."""

IS_PRIMARY = """(NOT pg_is_in_recovery()
    AND current_setting('transaction_read_only') = 'off')"""

SEARCH_PATH = f"""
    SELECT {IS_PRIMARY}, current_database()::text, current_schemas(false)::text[],
        (SELECT source FROM pg_settings WHERE name = 'search_path')"""

HAS_NO_TABLES = f"SELECT {IS_PRIMARY} AND to_regclass(%(table)s) IS NULL"

AWAIT_TABLES = """
    SELECT set_config('lock_timeout', 'TIMEOUT_MS', true);
    DELETE FROM SCHEMA.revstore_log WHERE false;
    DELETE FROM SCHEMA.revstore_snapshots WHERE false;
    UPDATE SCHEMA.revstore_stores SET beat = beat WHERE false"""
"""Other statements lock their tables before they can set a time limit."""

CREATE_TABLES = (
    """
    CREATE TABLE IF NOT EXISTS SCHEMA.revstore_log (
        store_id bigint NOT NULL,
        last_index bigint NOT NULL,
        first_index bigint NOT NULL,
        term bigint NOT NULL,
        previous_term bigint NOT NULL,
        size bigint NOT NULL,
        data bytea NOT NULL,
        PRIMARY KEY (store_id, last_index)
    )""",
    """
    CREATE TABLE IF NOT EXISTS SCHEMA.revstore_snapshots (
        store text NOT NULL,
        store_id bigint NOT NULL,
        upload bigint NOT NULL,
        chunk bigint NOT NULL,
        data bytea NOT NULL,
        PRIMARY KEY (store, store_id, upload, chunk)
    )""",
    # Created last, so that the other tables exist if this one does.
    """
    CREATE TABLE IF NOT EXISTS SCHEMA.revstore_stores (
        name text PRIMARY KEY,
        format bigint NOT NULL,
        id bigint NOT NULL,
        cluster_id bigint NOT NULL,
        term bigint NOT NULL,
        leader bigint NOT NULL DEFAULT 0,
        beat bigint NOT NULL DEFAULT 0,
        last_index bigint NOT NULL,
        last_term bigint NOT NULL,
        commit_index bigint NOT NULL,
        log_bytes bigint NOT NULL DEFAULT 0,
        upload bigint NOT NULL DEFAULT 0,
        snapshot_upload bigint NOT NULL DEFAULT 0,
        snapshot_index bigint NOT NULL,
        snapshot_chunks bigint NOT NULL,
        snapshot_bytes bigint NOT NULL,
        snapshot_log_bytes bigint NOT NULL DEFAULT 0,
        previous_upload bigint NOT NULL DEFAULT 0,
        previous_index bigint NOT NULL DEFAULT 0,
        lost text NOT NULL DEFAULT ''
    )""",
)
"""``id`` is random, so rows left behind by a deleted store never join its successor.
``log_bytes`` counts everything ever appended. ``upload`` numbers snapshot uploads."""

DISABLE_COMPRESSION = (
    "ALTER TABLE SCHEMA.revstore_log ALTER data SET STORAGE EXTERNAL",
    "ALTER TABLE SCHEMA.revstore_snapshots ALTER data SET STORAGE EXTERNAL",
)
"""Optional. The server's compression is slow, and would delay every commit."""

_HEAD = """
    s.format, s.cluster_id, s.term, s.leader, s.beat, s.last_index, s.last_term,
    s.commit_index, s.snapshot_index, s.snapshot_bytes,
    s.log_bytes - s.snapshot_log_bytes AS grown_bytes, s.lost"""
HEAD_COLUMNS = 12

HEAD = f"""{_ON_PRIMARY}
    SELECT {_HEAD} FROM SCHEMA.revstore_stores AS s WHERE name = %(name)s"""

CREATE = f"""
    INSERT INTO SCHEMA.revstore_stores (
        name, format, id, cluster_id, term, last_index, last_term, commit_index,
        snapshot_index, snapshot_chunks, snapshot_bytes)
    SELECT %(name)s, {FORMAT}, %(id)s, %(cluster_id)s, %(term)s, %(index)s, %(term)s,
        %(index)s, %(index)s, %(chunks)s, %(bytes)s
    WHERE {_DURABLY}
    ON CONFLICT (name) DO NOTHING
    RETURNING id"""

_STORE_ID = "(SELECT id FROM SCHEMA.revstore_stores WHERE name = %(name)s)"

READ = f"""{_ON_PRIMARY},
    s AS (SELECT * FROM SCHEMA.revstore_stores WHERE name = %(name)s)
    SELECT {_HEAD}, b.term, b.previous_term, b.first_index, b.last_index, b.data
    FROM s LEFT JOIN (
        SELECT *, sum(size) OVER (ORDER BY last_index) - size AS bytes_before
        FROM (
            SELECT * FROM SCHEMA.revstore_log
            WHERE store_id = (SELECT id FROM s) AND last_index > %(after)s
            ORDER BY last_index LIMIT 1024
        ) AS candidates
    ) AS b ON b.bytes_before < %(bytes_max)s
    ORDER BY b.last_index"""

CLAIM = f"""
    UPDATE SCHEMA.revstore_stores
    SET term = %(term)s, leader = %(leader)s, beat = beat + 1
    WHERE {_DURABLY} AND name = (
        SELECT name FROM SCHEMA.revstore_stores
        WHERE name = %(name)s AND cluster_id = %(cluster_id)s AND lost = ''
            AND term = %(seen_term)s AND beat = %(seen_beat)s
            AND last_index = %(seen_index)s AND term < %(term)s
        FOR UPDATE SKIP LOCKED)
    RETURNING term"""
"""Does not queue for the row, where it could overtake a leader that is only delayed."""

AWAIT_ROW = f"""
    SELECT FROM SCHEMA.revstore_stores WHERE name = %(name)s AND {_DURABLY} FOR SHARE"""

AT_ROW = "ctid = %(row)s::tid AND"
"""Finds the store's row where the last write left it. A search by name visits every
version of the row that a long transaction keeps alive."""

_IN_TERM = f"{AT_ROW} name = %(name)s AND term = %(term)s AND lost = '' AND {_DURABLY}"

CONFIRM = f"""
    SELECT {_HEAD}, s.ctid::text FROM SCHEMA.revstore_stores AS s
    WHERE {_IN_TERM} AND last_index = %(after)s
    FOR SHARE"""
"""A row lock is logged, so its commit waits for the standby like that of an update. It
leaves no old version of the row behind."""

BEAT = f"""
    UPDATE SCHEMA.revstore_stores AS s SET beat = beat + 1, commit_index = last_index
    WHERE {_IN_TERM} AND last_index = %(after)s
    RETURNING {_HEAD}, s.ctid::text"""

APPEND = f"""
    WITH head AS (
        UPDATE SCHEMA.revstore_stores AS s SET
            beat = beat + 1,
            commit_index = GREATEST(commit_index, %(after)s),
            last_index = %(last)s,
            last_term = term,
            log_bytes = log_bytes + %(size)s
        WHERE {_IN_TERM} AND last_index IN (%(after)s, %(last)s)
        RETURNING {_HEAD}, s.id, s.ctid::text AS place
    ), stored AS (
        INSERT INTO SCHEMA.revstore_log
            (store_id, last_index, first_index, term, previous_term, size, data)
        SELECT id, last_index, %(first)s, term, %(previous_term)s, %(size)s, %(data)b
        FROM head
        ON CONFLICT (store_id, last_index) DO NOTHING
        RETURNING 1
    )
    SELECT * FROM head"""
"""A repeated append finds ``last_index`` at its own end. It still writes the store's
row, so its commit waits for the standby, which proves the first attempt durable."""

MARK_LOST = f"""
    UPDATE SCHEMA.revstore_stores SET lost = %(reason)s
    WHERE name = %(name)s AND {_DURABLY}"""

_STORED_TERM = """CASE WHEN s.last_index = %(index)s THEN s.last_term ELSE (
    SELECT CASE
        WHEN b.first_index <= %(index)s THEN b.term
        WHEN b.first_index - 1 = %(index)s THEN b.previous_term END
    FROM SCHEMA.revstore_log AS b
    WHERE b.store_id = s.id AND b.last_index > %(index)s
    ORDER BY b.last_index LIMIT 1) END"""
"""The term of an entry, or NULL if the log does not have it."""

CONFIRM_LOSS = f"""
    UPDATE SCHEMA.revstore_stores AS s SET lost = COALESCE(NULLIF(lost, ''), %(reason)s)
    WHERE name = %(name)s AND cluster_id = %(cluster_id)s AND {_DURABLY} AND (
        lost <> '' OR last_index < %(index)s OR last_term < %(term)s
        OR %(term)s <> {_STORED_TERM})
    RETURNING lost"""
"""The conditions of ``find_loss``. An existing mark is written again, because it may be
on a replaced primary that never got it to a standby."""

BEGIN_UPLOAD = f"""
    UPDATE SCHEMA.revstore_stores SET upload = upload + 1
    WHERE name = %(name)s AND snapshot_index < %(index)s AND lost = ''
        AND {_DURABLY}
    RETURNING id, upload, snapshot_upload, previous_upload, previous_index, log_bytes"""
"""Fences all earlier uploads, so that their chunks can be deleted."""

WRITE_CHUNK = f"""
    INSERT INTO SCHEMA.revstore_snapshots (store, store_id, upload, chunk, data)
    SELECT %(name)s, %(id)s, %(upload)s, %(chunk)s, %(data)b WHERE {_DURABLY}"""

_UPLOADED = """(
    SELECT count(*) FROM SCHEMA.revstore_snapshots
    WHERE store = %(name)s AND store_id = %(id)s AND upload = %(upload)s)"""

COUNT_CHUNKS = f"{_ON_PRIMARY} SELECT {_UPLOADED}"

PUBLISH = f"""
    UPDATE SCHEMA.revstore_stores AS s SET
        previous_upload = snapshot_upload,
        previous_index = snapshot_index,
        snapshot_upload = upload,
        snapshot_index = %(index)s,
        snapshot_chunks = %(chunks)s,
        snapshot_bytes = %(bytes)s,
        snapshot_log_bytes = %(log_bytes)s
    WHERE name = %(name)s AND id = %(id)s AND upload = %(upload)s AND lost = ''
        AND snapshot_index < %(index)s AND last_index >= %(index)s
        AND (%(term)s <> {_STORED_TERM}) IS NOT TRUE
        AND {_UPLOADED} = %(chunks)s AND {_DURABLY}
    RETURNING id, upload, snapshot_upload, previous_upload, previous_index, log_bytes"""
"""The term keeps out a snapshot of entries that were committed on another server. It
is NULL if the statement has waited for an append, whose batch it cannot see."""

SNAPSHOT = f"""{_ON_PRIMARY}
    SELECT id, snapshot_upload, snapshot_chunks FROM SCHEMA.revstore_stores
    WHERE name = %(name)s"""

READ_CHUNK = f"""{_ON_PRIMARY}
    SELECT data FROM SCHEMA.revstore_snapshots
    WHERE store = %(name)s AND store_id = %(id)s AND upload = %(upload)s
        AND chunk = %(chunk)s"""

TRIM_LOG = f"""
    DELETE FROM SCHEMA.revstore_log
    WHERE {_DURABLY} AND store_id = %(id)s AND last_index IN (
        SELECT last_index FROM (
            SELECT last_index, sum(size) OVER (ORDER BY last_index) - size AS bytes_before
            FROM (
                SELECT last_index, size FROM SCHEMA.revstore_log
                WHERE store_id = %(id)s AND last_index <= %(index)s
                ORDER BY last_index LIMIT 1024
            ) AS candidates
        ) AS b WHERE bytes_before < {TRIM_BYTES})
    RETURNING 1"""

TRIM_SNAPSHOTS = f"""
    DELETE FROM SCHEMA.revstore_snapshots
    WHERE {_DURABLY} AND store = %(name)s AND (store_id, upload, chunk) IN (
        SELECT store_id, upload, chunk FROM SCHEMA.revstore_snapshots
        WHERE store = %(name)s AND store_id = %(id)s AND upload < %(upload)s
            AND upload NOT IN (%(newest)s, %(previous)s)
        LIMIT {TRIM_BYTES >> 20})
    RETURNING 1"""

OTHER_STORE_IDS = f"""{_ON_PRIMARY}
    SELECT DISTINCT store_id FROM SCHEMA.revstore_snapshots
    WHERE store = %(name)s AND store_id <> {_STORE_ID}"""
"""Finds the chunks of restores that were interrupted, or that lost a race."""

DESTROY = f"""
    DELETE FROM SCHEMA.revstore_stores WHERE name = %(name)s AND {_DURABLY}
    RETURNING id"""

SETTINGS = """
    SELECT name, setting FROM pg_settings
    WHERE name IN ('fsync', 'full_page_writes', 'synchronous_standby_names')"""

OLDEST_TRANSACTION = """
    SELECT pid, GREATEST(age(backend_xmin), age(backend_xid)) AS transactions
    FROM pg_stat_activity
    WHERE (datname = current_database() OR datname IS NULL) AND usesysid IS NOT NULL
        AND COALESCE(backend_xmin, backend_xid) IS NOT NULL
    ORDER BY transactions DESC LIMIT 1"""
"""Every role can see these columns. Standbys have no database, and autovacuum no user."""


def quote(schema: str) -> str:
    """Return a name as an SQL identifier."""
    return '"' + schema.replace('"', '""') + '"'


@lru_cache(maxsize=256)
def render(statement: str, schema: str, timeout_s: float, *, has_values: bool) -> str:
    """Return a statement for the tables in ``schema``."""
    name = quote(schema).replace("%", "%%") if has_values else quote(schema)
    timeout_ms = ceil(timeout_s * 1000)
    return statement.replace("TIMEOUT_MS", f"{timeout_ms}").replace("SCHEMA", name)
