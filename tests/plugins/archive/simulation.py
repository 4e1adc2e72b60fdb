"""Real archivers on a virtual clock, with a bucket in memory and without threads.

The members share one real state machine, so consensus is not simulated. During a slow
request, other members and workers take their steps.
"""

import secrets
import time
from bisect import bisect_right
from collections import Counter
from random import Random

from revstore.common import native
from revstore.errors import RevstoreError, StorageError, Unavailable
from revstore.interfaces.listener import BackupStream, CommittedBatch, Feed, LogPosition
from revstore.types import Entry
from revstore_archive import downloads, options, worker
from revstore_archive.buckets import PAGE_NAMES, Bucket, Stat, stat_by_pages
from revstore_archive.plugin import make_archiver, open_history
from revstore_commands.offline import replay
from revstore_commands.offline.replay import ScratchStore

URL = "file:///simulated"
START_US = 1_800_000_000 * 10**6


class Killed(BaseException):
    """Ends a member in the middle of a request."""


class MemoryBucket(Bucket):
    """One actor's view of the world's objects. Each request goes through ``world.link``."""

    url = URL

    def __init__(self, world, actor):
        self._world, self._objects, self._actor = world, world.objects, actor

    def _request(self, kind, name, action):
        self._world.requests[self._actor, kind] += 1
        return self._world.link(self._actor, kind, name, action)

    def get(self, name):
        return self._request("GET", name, lambda: self._objects.get(name, [None])[0])

    def put(self, name, data, *, replace=False):
        def store():
            if is_written := replace or name not in self._objects:
                self._objects[name] = data, f"{self._world.now_us}"
            return is_written

        return self._request("PUT", name, store)

    def _paths(self, folder, after=""):
        prefix = f"{folder}/".lstrip("/")
        paths = (n[len(prefix) :] for n in self._objects if n.startswith(prefix))
        return sorted(path for path in paths if path > after)

    def folders(self, folder):
        paths = self._request("LIST", folder, lambda: self._paths(folder))
        return sorted({path.partition("/")[0] for path in paths if "/" in path})

    def objects(self, folder, after=""):
        paths = self._request("LIST", folder, lambda: self._paths(folder, after))
        self._world.requests[self._actor, "LIST"] += len(paths) // PAGE_NAMES
        return paths

    def stat(self, folder, paths):
        def page(after):
            stored = {
                path: self._objects[f"{folder}/{path}"]
                for path in self._paths(folder, after)[:PAGE_NAMES]
            }
            return {
                p: Stat(len(data), version) for p, (data, version) in stored.items()
            }

        return stat_by_pages(
            lambda after: self._request("LIST", folder, lambda: page(after)), paths
        )

    def delete(self, folder, names):
        for half in filter(None, (names[1::2], names[::2])):  # It is not atomic.
            paths = [f"{folder}/{name}" for name in half]
            self._request(
                "DELETE", folder, lambda p=paths: [self._objects.pop(n, 0) for n in p]
            )


class Backup(BackupStream):
    def __init__(self, world, index, is_needed):
        self.position, self._world = world.positions[index], world
        self._chunks = None
        if is_needed and index == len(world.entries):
            self._save(world.store)

    def _save(self, store):
        store.save(file := self._world.directory / "backup.db")
        self.hashes, data = store.hashes(), file.read_bytes()
        file.unlink()
        self._chunks = iter((data[: len(data) // 2], data[len(data) // 2 :]))

    def read(self):
        if self._chunks is None:
            with ScratchStore(self._world.directory / "backup") as store:
                store.clear()
                for entry in self._world.entries[: self.position.index]:
                    if entry.data:
                        store.apply(entry.data)
                self._save(store)
        return next(self._chunks, None)

    def close(self):
        pass


class Member(Feed):
    has_local_log = True

    def __init__(self, world, name):
        self.world, self.name = world, name
        self.directory = world.directory / name
        self.directory.mkdir()
        self.archiver, self.applied = None, 0
        self.leads = self.is_cut_off = False
        self.busy = set()

    def spawn(self):
        world = self.world
        self.start, self.is_new = world.positions[self.applied], not self.applied
        world.actor = self.name
        self.archiver = make_archiver(world.flags)
        self.archiver.start(self)
        self.deliver()

    def stop(self):
        self.step(is_draining=True)
        if self.archiver is not None:
            self.archiver.close()
        self.archiver, self.leads = None, False

    def kill(self, unflushed=0):
        self.archiver, self.leads = None, False
        self.applied = max(self.applied - unflushed, self.start.index)

    def catch_up(self):
        if self.is_cut_off and self.applied < len(self.world.entries):
            raise Unavailable("simulated: no quorum")
        self.deliver()

    def deliver(self):
        world = self.world
        if (entries := world.entries[self.applied :]) and not self.is_cut_off:
            own_term = world.term if self.leads else 0
            late = sum(entry.term != own_term for entry in entries)
            times_us = [world.now_us] * len(entries)
            self.applied = len(world.entries)
            batch = CommittedBatch(entries, times_us, world.positions[-1], late)
            self.archiver.on_committed(batch)

    def step(
        self, names=("times", "segments", "bases", "maintenance"), is_draining=False
    ):
        """Run each worker until it waits or fails."""
        for name in names:
            shares_lock = (
                {"segments", "bases"} if name in ("segments", "bases") else {name}
            )
            if (archiver := self.archiver) is None or shares_lock & self.busy:
                continue
            self.busy.add(name)
            try:
                for _ in range(50):
                    if not archiver.workers[name].step(is_draining):
                        break
            except RevstoreError:
                self.world.counts["failures"] += 1
            except Killed:
                self.kill(self.world.random.randrange(3))
            finally:
                self.busy.remove(name)

    def metric(self, name):
        values = {each.name: each.value for each in self.archiver.metrics()}
        return values[f"revstore_archive_{name}"]

    def is_leader(self):
        return self.leads

    def is_damaged(self):
        return False

    def store_ids(self):
        return frozenset({1, 2, 3})

    def recent(self, bytes_max):
        entries = self.world.entries[: self.start.index]
        for count, entry in enumerate(reversed(entries), 1):
            if (bytes_max := bytes_max - len(entry.data) - 200) <= 0:
                return entries[-count:]
        return entries

    def open_backup(self):
        return Backup(self.world, self.applied, self.leads)


class World:
    """Three members. ``link`` may be replaced, to delay or fail requests."""

    def __init__(self, seed, directory, monkeypatch, **flags):
        self.random, self.directory = Random(seed), directory
        self.flags = {"archive": URL} | {
            n.replace("_", "-"): v for n, v in flags.items()
        }
        self.now_us, self.term, self.actor = START_US, 1, ""
        self.objects, self.requests, self.counts = {}, Counter(), Counter()
        self._replace_the_outside(monkeypatch)
        self.store = ScratchStore(directory)
        self.store.clear()
        self.entries, self.positions, self.times_us = [], [LogPosition(0, 0, 1)], [0]
        self.members = [Member(self, name) for name in "abc"]
        for member in self.members:
            member.spawn()
        self.elect(self.members[0])

    def _replace_the_outside(self, monkeypatch):
        random, patch = self.random, monkeypatch.setattr
        patch(time, "time_ns", lambda: self.now_us * 1000)
        patch(time, "monotonic_ns", lambda: self.now_us * 1000)
        patch(native, "monotonic", lambda: (self.now_us - START_US) / 1e6)
        patch(native, "sleep", self.sleep)
        patch("random.uniform", random.uniform)
        patch(secrets, "token_hex", lambda size: random.randbytes(size).hex())
        patch(worker.Worker, "start", lambda self: None)
        patch(downloads, "DOWNLOADS", 1)
        patch(replay, "SCRATCH_BACKEND", "memory")
        patch(options, "_open_bucket", lambda *_: MemoryBucket(self, self.actor))

    def link(self, actor, kind, name, action):
        return action()

    def sleep(self, seconds):
        self.now_us += int(seconds * 1e6)

    def running(self):
        return [member for member in self.members if member.archiver is not None]

    def elect(self, leader):
        for member in self.members:
            member.leads = member is leader or (member.leads and member.is_cut_off)
        self.leader, leader.is_cut_off = leader, False
        self.term += 1
        self.commit(b"")

    def commit(self, data):
        self.now_us += 10
        revision = self.store.apply(data) if data else self.positions[-1].revision
        self.entries.append(Entry(self.term, len(self.entries) + 1, data))
        self.positions.append(LogPosition(len(self.entries), self.term, revision))
        self.times_us.append(self.now_us)
        for member in self.running():
            member.deliver()

    def index_at(self, time_us):
        return bisect_right(self.times_us, time_us) - 1

    def restore(self, **values):
        """Return the hashes of a restored state, and the warnings."""
        self.actor, path = "restore", self.directory / "restore"
        path.mkdir(exist_ok=True)
        values = {name.replace("_", "-"): value for name, value in values.items()}
        history = open_history(URL, self.flags | values)
        with ScratchStore(path) as store:
            history.replay(store, path, lambda size: None)
            return store.hashes(), " ".join(history.warnings)


def denied(kind):
    return StorageError(f"simulated: no permission to {kind}")
