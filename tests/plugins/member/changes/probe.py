"""Listeners for the tests, and a reader of the SQLite feed."""

import sqlite3
import threading
from contextlib import closing

from revstore_sqlitefeed.listener import SqliteFeed

from revstore.hookspecs import ListenerPlugin, PluginFlag, hookimpl
from revstore.interfaces.changes import ChangeListener
from tests.support.process import wait_for


class Probe(ChangeListener):
    """Its destination is the object itself, which a test passes as the flag's value."""

    ready_timeout_s = drain_timeout_s = 60.0

    def __init__(self):
        self.cursor, self.revision = None, 0
        self.batches, self.starts, self.pairs = [], [], {}
        self.entries = []
        self.resumes = 0
        self.gate = threading.Event()
        """Calls wait for it."""
        self.gate.set()
        self.is_waiting = False
        self.faults = []
        """The exceptions for the next batches."""

    @property
    def changes(self):
        return [(c.revision, c.key, c.value) for batch in self.batches for c in batch]

    def wait_for_revision(self, revision):
        wait_for(lambda: self.revision == revision, f"revision {revision}")

    def hang(self, store):
        """Return once the listener is stuck in a call."""
        self.gate.clear()
        store.put("stuck", "")
        wait_for(lambda: self.is_waiting, "the call")

    def _pass_gate(self, previous):
        assert previous == self.cursor
        self.is_waiting = not self.gate.is_set()
        self.gate.wait()
        self.is_waiting = False

    def on_committed(self, batch):
        self.entries += batch.entries

    def resume(self):
        self.resumes += 1
        return self.cursor

    def on_changes(self, batch):
        self._pass_gate(batch.previous)
        if self.faults:
            raise self.faults.pop()
        changes = list(batch.changes)
        assert changes[0].revision > self.revision
        for change in changes:
            self.pairs[change.key] = change.value
            if change.value is None:
                del self.pairs[change.key]
        self.batches.append(changes)
        self.cursor, self.revision = batch.cursor, batch.revision

    def start_over(self, state):
        self._pass_gate(state.previous)
        self.pairs = {pair.key: pair.value for pair in state.pairs}
        self.starts.append((state.reason, state.revision))
        self.cursor, self.revision = state.cursor, state.revision


class LeaderFeed(SqliteFeed):
    only_on_leader = True


def query(path, sql):
    with closing(sqlite3.connect(path, timeout=60)) as db:
        return db.execute(sql).fetchall()


def fed_changes(path):
    return query(path, "SELECT revision, key, value FROM changes ORDER BY id")


def fed_reasons(path):
    return [reason for (reason,) in query(path, "SELECT reason FROM starts")]


def wait_for_feed(path, revision):
    def has_arrived():
        ((cursor,),) = query(path, "SELECT cursor FROM position")
        return (cursor or "").startswith(f"{revision}-")

    wait_for(has_arrived, f"revision {revision} in {path}")


def make_listener(values):
    probe = values["probe"]
    return LeaderFeed(probe) if isinstance(probe, str) else probe


@hookimpl
def revstore_register_listener(register):
    flags = {"probe": PluginFlag("FILE", "A test's listener, or a leader's feed.")}
    register(ListenerPlugin(name="probe", flags=flags, factory=make_listener))
