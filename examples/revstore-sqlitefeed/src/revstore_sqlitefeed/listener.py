"""Keeps a store's changes, and a copy of its keys, in an SQLite file."""

import os
import sqlite3
from pathlib import Path

from revstore.interfaces.changes import ChangeBatch, ChangeListener, State

SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE IF NOT EXISTS changes (id INTEGER PRIMARY KEY, revision, key, value);
CREATE TABLE IF NOT EXISTS pairs (key PRIMARY KEY, value);
CREATE TABLE IF NOT EXISTS starts (after_id, revision, reason);
CREATE TABLE IF NOT EXISTS position AS SELECT NULL AS cursor;
"""


class SqliteFeed(ChangeListener):
    db: sqlite3.Connection

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = Path(path).absolute()

    def resume(self) -> str | None:
        self.close()
        if not self.path.exists():
            self.path.touch(0o600)  # It will have every value.
        self.db = sqlite3.connect(self.path)
        self.db.executescript(SCHEMA)
        cursor: str | None = self.db.execute("SELECT * FROM position").fetchone()[0]
        return cursor

    def on_changes(self, batch: ChangeBatch) -> None:
        with self.db as db:  # One transaction, so a kill keeps all of it or none.
            self.move(batch.previous, batch.cursor)
            for change in batch.changes:
                row = change.revision, change.key, change.value
                db.execute("INSERT INTO changes VALUES (NULL, ?, ?, ?)", row)
                if change.value is None:
                    db.execute("DELETE FROM pairs WHERE key = ?", [change.key])
                else:
                    db.execute("REPLACE INTO pairs VALUES (?, ?)", row[1:])

    def start_over(self, state: State) -> None:
        with self.db as db:
            self.move(state.previous, state.cursor)
            # Readers of the changes must be able to see that some are missing here.
            start = "INSERT INTO starts SELECT ifnull(max(id), 0), ?, ? FROM changes"
            db.execute(start, [state.revision, state.reason.value])
            db.execute("DELETE FROM pairs")
            rows = ((pair.key, pair.value) for pair in state.pairs)
            db.executemany("INSERT INTO pairs VALUES (?, ?)", rows)

    def move(self, previous: str | None, cursor: str) -> None:
        update = "UPDATE position SET cursor = ? WHERE cursor IS ?"
        if not self.db.execute(update, [cursor, previous]).rowcount:
            raise RuntimeError(f"another member writes to {self.path}")

    def close(self) -> None:
        if hasattr(self, "db"):
            self.db.close()

    def stored_pairs(self) -> sqlite3.Cursor:
        return self.db.execute("SELECT key, value FROM pairs")

    def stored_changes(self) -> sqlite3.Cursor:
        return self.db.execute("SELECT revision, key, value FROM changes ORDER BY id")
