"""Listeners that each break one clause, and a correct one for a shared destination."""

import threading

from msgspec.structs import replace
from revstore_sqlitefeed.listener import SqliteFeed

from revstore.hookspecs import ListenerPlugin, PluginFlag, hookimpl
from revstore.interfaces.changes import ChangeListener


class Shared(SqliteFeed):
    only_on_leader = True


class Opaque(SqliteFeed):
    stored_pairs = ChangeListener.stored_pairs
    stored_changes = ChangeListener.stored_changes


class OpensInFactory(SqliteFeed):
    def __init__(self, path):
        super().__init__(path)
        self.path.touch()


class RaisesOnEntries(SqliteFeed):
    def on_committed(self, batch):
        raise KeyError(batch.end.index)


class LeaksThread(SqliteFeed):
    def start(self, feed):
        threading.Thread(target=threading.Event().wait, daemon=True).start()


class CursorInMemory(SqliteFeed):
    cursor = None

    def resume(self):
        super().resume()
        return self.cursor

    def move(self, previous, cursor):
        self.cursor = cursor


class CursorAfterCommit(SqliteFeed):
    """Only a kill between its two transactions shows the fault."""

    def on_changes(self, batch):
        super().on_changes(replace(batch, cursor=batch.previous))
        with self.db:
            self.move(batch.previous, batch.cursor)


class Autocommits(SqliteFeed):
    def on_changes(self, batch):
        self.db.isolation_level = None
        super().on_changes(batch)


class SkipsDeletions(SqliteFeed):
    def on_changes(self, batch):
        puts = (change for change in batch.changes if change.value is not None)
        super().on_changes(replace(batch, changes=puts))


class SkipsKnownRevisions(SqliteFeed):
    def on_changes(self, batch):
        (last,) = self.db.execute("SELECT max(revision) FROM changes").fetchone()
        new = (change for change in batch.changes if change.revision > (last or 0))
        super().on_changes(replace(batch, changes=new))


class KeepsOldKeys(SqliteFeed):
    def start_over(self, state):
        with self.db as db:
            self.move(state.previous, state.cursor)
            rows = ((pair.key, pair.value) for pair in state.pairs)
            db.executemany("REPLACE INTO pairs VALUES (?, ?)", rows)


class AcceptsPartialState(SqliteFeed):
    def start_over(self, state):
        pairs = []
        try:
            pairs.extend(state.pairs)
        except Exception:
            pairs.sort(key=lambda pair: pair.key)
        super().start_over(replace(state, pairs=pairs))


class EmptyIsDeleted(SqliteFeed):
    def on_changes(self, batch):
        changes = (replace(each, value=each.value or None) for each in batch.changes)
        super().on_changes(replace(batch, changes=changes))


class CapsBatches(SqliteFeed):
    def on_changes(self, batch):
        super().on_changes(replace(batch, changes=list(batch.changes)[:5000]))


class Unfenced(Shared):
    def move(self, previous, cursor):
        self.db.execute("UPDATE position SET cursor = ?", [cursor])


class Hangs(SqliteFeed):
    def on_changes(self, batch):
        threading.Event().wait()


@hookimpl
def revstore_register_listener(register):
    for name, cls in globals().items():
        if isinstance(cls, type) and issubclass(cls, SqliteFeed):
            register(
                ListenerPlugin(
                    name=name,
                    flags={name: PluginFlag("FILE", "A test.")},
                    factory=lambda values, cls=cls, name=name: cls(values[name]),
                )
            )
