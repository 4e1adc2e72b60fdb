"""The schema and all SQL statements.

The SQL is plain on purpose: no sequences, advisory locks, triggers or notifications.
Every write is conditional on the store's row, so it is safe at any isolation level.
"""

from __future__ import annotations

FORMAT = 1
TRIM_BYTES = 4 << 20
"""Data deleted per statement. A statement that always timed out would stop trimming."""

CREATE_TABLES = (
    """
    CREATE TABLE IF NOT EXISTS revstore_log (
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
    CREATE TABLE IF NOT EXISTS revstore_snapshots (
        store text NOT NULL,
        store_id bigint NOT NULL,
        upload bigint NOT NULL,
        chunk bigint NOT NULL,
        data bytea NOT NULL,
        PRIMARY KEY (store, store_id, upload, chunk)
    )""",
    # Created last, so that the other tables exist if this one does.
    """
    CREATE TABLE IF NOT EXISTS revstore_stores (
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
    "ALTER TABLE revstore_log ALTER data SET STORAGE EXTERNAL",
    "ALTER TABLE revstore_snapshots ALTER data SET STORAGE EXTERNAL",
)
"""Optional. The server's compression is slow, and would delay every commit."""

_HEAD = """
    s.format, s.cluster_id, s.term, s.leader, s.beat, s.last_index, s.last_term,
    s.commit_index, s.snapshot_index, s.snapshot_bytes,
    s.log_bytes - s.snapshot_log_bytes AS grown_bytes, s.lost"""
HEAD_COLUMNS = 12

HEAD = f"SELECT {_HEAD} FROM revstore_stores AS s WHERE name = %(name)s"

CREATE = f"""
    INSERT INTO revstore_stores (
        name, format, id, cluster_id, term, last_index, last_term, commit_index,
        snapshot_index, snapshot_chunks, snapshot_bytes)
    VALUES (
        %(name)s, {FORMAT}, %(id)s, %(cluster_id)s, %(term)s, %(index)s, %(term)s,
        %(index)s, %(index)s, %(chunks)s, %(bytes)s)
    ON CONFLICT (name) DO NOTHING
    RETURNING id"""

_STORE_ID = "(SELECT id FROM revstore_stores WHERE name = %(name)s)"

READ = f"""
    SELECT {_HEAD}, b.term, b.previous_term, b.first_index, b.last_index, b.data
    FROM revstore_stores AS s LEFT JOIN (
        SELECT *, sum(size) OVER (ORDER BY last_index) - size AS bytes_before
        FROM (
            SELECT * FROM revstore_log
            WHERE store_id = {_STORE_ID} AND last_index > %(after)s
            ORDER BY last_index LIMIT 1024
        ) AS candidates
    ) AS b ON b.bytes_before < %(bytes_max)s
    WHERE s.name = %(name)s
    ORDER BY b.last_index"""

CLAIM = """
    UPDATE revstore_stores SET term = %(term)s, leader = %(leader)s, beat = beat + 1
    WHERE name = %(name)s AND cluster_id = %(cluster_id)s AND lost = ''
        AND term = %(seen_term)s AND beat = %(seen_beat)s
        AND last_index = %(seen_index)s AND term < %(term)s
    RETURNING term"""

_IN_TERM = "name = %(name)s AND term = %(term)s AND lost = ''"

CONFIRM = f"""
    UPDATE revstore_stores AS s SET beat = beat + 1, commit_index = last_index
    WHERE {_IN_TERM} AND last_index = %(after)s
    RETURNING {_HEAD}"""

APPEND = f"""
    WITH head AS (
        UPDATE revstore_stores AS s SET
            beat = beat + 1,
            commit_index = GREATEST(commit_index, %(after)s),
            last_index = %(last)s,
            last_term = term,
            log_bytes = log_bytes + %(size)s
        WHERE {_IN_TERM} AND last_index IN (%(after)s, %(last)s)
        RETURNING {_HEAD}, s.id
    ), stored AS (
        INSERT INTO revstore_log
            (store_id, last_index, first_index, term, previous_term, size, data)
        SELECT id, last_index, %(first)s, term, %(previous_term)s, %(size)s, %(data)b
        FROM head
        ON CONFLICT (store_id, last_index) DO NOTHING
        RETURNING 1
    )
    SELECT * FROM head"""
"""A repeated append finds ``last_index`` at its own end. It still writes the store's
row, so its commit waits for the standby, which proves the first attempt durable."""

MARK_LOST = "UPDATE revstore_stores SET lost = %(reason)s WHERE name = %(name)s"

BEGIN_UPLOAD = """
    UPDATE revstore_stores SET upload = upload + 1
    WHERE name = %(name)s AND snapshot_index < %(index)s AND lost = ''
    RETURNING id, upload, snapshot_upload, previous_upload, previous_index, log_bytes"""
"""Fences all earlier uploads, so that their chunks can be deleted."""

WRITE_CHUNK = """
    INSERT INTO revstore_snapshots (store, store_id, upload, chunk, data)
    VALUES (%(name)s, %(id)s, %(upload)s, %(chunk)s, %(data)b)"""

_UPLOADED = """(
    SELECT count(*) FROM revstore_snapshots
    WHERE store = %(name)s AND store_id = %(id)s AND upload = %(upload)s)"""

COUNT_CHUNKS = f"SELECT {_UPLOADED}"

PUBLISH = f"""
    UPDATE revstore_stores SET
        previous_upload = snapshot_upload,
        previous_index = snapshot_index,
        snapshot_upload = upload,
        snapshot_index = %(index)s,
        snapshot_chunks = %(chunks)s,
        snapshot_bytes = %(bytes)s,
        snapshot_log_bytes = %(log_bytes)s
    WHERE name = %(name)s AND id = %(id)s AND upload = %(upload)s AND lost = ''
        AND snapshot_index < %(index)s AND last_index >= %(index)s
        AND {_UPLOADED} = %(chunks)s
    RETURNING id, upload, snapshot_upload, previous_upload, previous_index, log_bytes"""

SNAPSHOT = """
    SELECT id, snapshot_upload, snapshot_chunks FROM revstore_stores
    WHERE name = %(name)s"""

READ_CHUNK = """
    SELECT data FROM revstore_snapshots
    WHERE store = %(name)s AND store_id = %(id)s AND upload = %(upload)s
        AND chunk = %(chunk)s"""

TRIM_LOG = f"""
    DELETE FROM revstore_log WHERE store_id = %(id)s AND last_index IN (
        SELECT last_index FROM (
            SELECT last_index, sum(size) OVER (ORDER BY last_index) - size AS bytes_before
            FROM (
                SELECT last_index, size FROM revstore_log
                WHERE store_id = %(id)s AND last_index <= %(index)s
                ORDER BY last_index LIMIT 1024
            ) AS candidates
        ) AS b WHERE bytes_before < {TRIM_BYTES})
    RETURNING 1"""

TRIM_SNAPSHOTS = f"""
    DELETE FROM revstore_snapshots
    WHERE store = %(name)s AND (store_id, upload, chunk) IN (
        SELECT store_id, upload, chunk FROM revstore_snapshots
        WHERE store = %(name)s AND store_id = %(id)s AND upload < %(upload)s
            AND upload NOT IN (%(newest)s, %(previous)s)
        LIMIT {TRIM_BYTES >> 20})
    RETURNING 1"""

OTHER_STORE_IDS = f"""
    SELECT DISTINCT store_id FROM revstore_snapshots
    WHERE store = %(name)s AND store_id <> {_STORE_ID}"""
"""Finds the chunks of restores that were interrupted, or that lost a race."""

DESTROY = "DELETE FROM revstore_stores WHERE name = %(name)s RETURNING id"

SETTINGS = """
    SELECT name, setting FROM pg_settings
    WHERE name IN ('fsync', 'full_page_writes', 'synchronous_standby_names')"""
