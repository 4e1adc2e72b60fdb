"""Damages one file of a single member per trial, and checks every answer it then gives.

Run ``python -m tests.system.damage.sweep DIRECTORY FIRST_SEED COUNT``; it prints each
failure and a JSON summary. This process never opens a store. It forks for each step, so
that a step is cheap and a crash is seen as a signal.
"""

from __future__ import annotations

import gc
import json
import os
import pickle
import resource
import shutil
import signal
import sys
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from hashlib import sha256
from importlib import import_module
from itertools import product
from pathlib import Path
from random import Random
from typing import Any

import revstore
from revstore.errors import (
    ApiError,
    Code,
    ConfigError,
    FormatError,
    StorageError,
    Unavailable,
)
from revstore.plugin.manager import PluginManager
from revstore_commands.offline.check import check
from revstore_commands.offline.salvage import salvage
from revstore_library.embedded.settings import make_settings
from revstore_member.replica.startup import open_marker
from revstore_member.replica.startup.stopped_member import SourceOptions
from tests.support.faults.damage import KINDS, damage, digest, files_by_kind

BACKENDS = ("lmdb", "rocksdb")
CPU_S_MAX = 30
WALL_S_MAX = 240
EMPTY_DIGEST = sha256().hexdigest()
"""LMDB initializes an empty file, which has no data to preserve."""
PLUGINS = PluginManager()
WAL_OPTIONS = {"segment_bytes": 32 << 10, "tail_bytes_max": 1024}

Write = dict[bytes, bytes | None]
"""One revision's changes. None deletes a key."""


class TrialError(Exception):
    """The member gave a wrong answer or an unclear error, hung, or crashed."""


def make_writes() -> list[Write]:
    """Return the workload: small, large and long-keyed rows, overwrites and deletes."""
    random = Random(0)
    keys = [b"key/%04d" % number for number in range(400)]
    keys += [b"long/%b/%d" % (b"x" * 1100, number) for number in range(3)]
    writes: list[Write] = [
        {key: random.randbytes(40) for key in keys[start : start + 100]}
        for start in range(0, len(keys), 100)
    ]
    for number in range(95):
        size = 6000 if number % 4 == 0 else 100
        value = None if number % 9 == 0 else random.randbytes(size)
        writes.append({keys[number * 37 % len(keys)]: value})
    return writes


WRITES = make_writes()
OLDER, FLUSHED, STOPPED, DAMAGED = 30, 60, 80, 88
"""Numbers of writes: in the older copy, at the last flush before a kill, in the stopped
directory, and when a running member is damaged."""


@cache
def contents(count: int) -> dict[bytes, bytes]:
    """Return the store's contents after the first ``count`` writes."""
    merged = {key: value for write in WRITES[:count] for key, value in write.items()}
    return {key: value for key, value in sorted(merged.items()) if value is not None}


def open_store(path: Path, backend: str | None = None) -> Any:
    return revstore.open(
        path,
        backend=backend,
        plugins=PLUGINS,
        wal_options=WAL_OPTIONS,
        snapshot_count=20,
        flush_interval_s=1000.0,
    )


def apply(store: Any, write: Write) -> None:
    if None in write.values():
        store.delete(*write)
    else:
        store.put_many(write)


def is_clear(error: Exception) -> bool:
    """Return True for an error that blames the storage, rather than the caller or a bug."""
    if isinstance(error, ApiError):
        return error.code in (Code.UNAVAILABLE, Code.DATA_LOSS)
    return isinstance(error, StorageError | Unavailable | ConfigError)


def in_child(work: Callable[[], Any], scratch: Path) -> Any:
    """Run ``work`` in a fork that ends like a killed process; return its result.

    A clear error is returned as the string "error".
    """
    result, log = scratch / "result", scratch / "stderr"
    result.unlink(missing_ok=True)
    if not (pid := os.fork()):
        try:
            os.dup2(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), 2)
            resource.setrlimit(resource.RLIMIT_CPU, (CPU_S_MAX, CPU_S_MAX))
            signal.alarm(WALL_S_MAX)
            try:
                value = work()
            except Exception as error:
                if not is_clear(error):
                    raise
                value = "error"
            result.write_bytes(pickle.dumps(value))
        except BaseException:
            traceback.print_exc(limit=-6)
        finally:
            os._exit(0)
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    text = log.read_text(errors="replace")
    if status == 1 and "LMDB stopped with" in text:
        return "fault"
    if status or not result.exists():
        raise TrialError(f"exit status {status}: {text[-1500:]}")
    return pickle.loads(result.read_bytes())


def build(path: Path, backend: str, first: int, end: int, *, close: bool) -> Any:
    store = open_store(path, backend)
    for count, write in enumerate(WRITES[first:end], first + 1):
        apply(store, write)
        if count % 10 == 0 and count <= FLUSHED:
            store.sync()
        if count == OLDER + 10:
            store.compact(OLDER, physical=True)
    if close:
        store.close()
    KEEP_OPEN.append(store)


KEEP_OPEN: list[Any] = []
"""Stores that must not be closed by the garbage collector."""


def questions(store: Any, count: int) -> Iterator[tuple[Callable[[], Any], Any]]:
    """Yield reads, each with its right answer after ``count`` writes."""

    def get(key: bytes) -> bytes | None:
        pair = store.get(key)
        return None if pair is None else pair.value

    def read(**options: Any) -> list[tuple[bytes, bytes]]:
        return [(pair.key, pair.value) for pair in store.range(**options)]

    expected = contents(count)
    for key in (*contents(5), b"absent", b"key/0100x"):
        yield partial(get, key), expected.get(key)
    for prefix in (b"key/00", b"key/02", b"long/", b""):
        part = [item for item in expected.items() if item[0].startswith(prefix)]
        yield partial(store.count, prefix=prefix), len(part)
        yield partial(read, prefix=prefix), part
    yield partial(read, prefix=b"", revision=41), list(contents(40).items())


def ask(store: Any, count: int) -> bool:
    """Check every answer; return True if there was no error."""
    is_complete = True
    for read, expected in questions(store, count):
        try:
            actual = read()
        except Exception as error:
            if not is_clear(error):
                raise
            is_complete = False
        else:
            assert actual == expected, f"wrong answer to {read}: {actual!r:.200}"
    return is_complete


@dataclass
class Trial:
    """One damaged copy of a directory."""

    root: Path
    seed: int

    def __post_init__(self) -> None:
        self.random = Random(self.seed)
        choices = list(product(KINDS, BACKENDS, (False, True)))
        self.kind, self.backend, self.is_running = choices[self.seed % len(choices)]
        self.was_killed = self.random.random() < 0.5
        self.scratch = self.root / "trial"
        self.path = self.scratch / "data"

    def child(self, work: Callable[[], Any]) -> Any:
        return in_child(work, self.scratch)

    def record(self, name: str, text: object) -> None:
        (self.scratch / name).write_text(str(text))

    def damage(self) -> None:
        kinds = files_by_kind(self.path)
        weights = [
            6 if name.endswith((".mdb", ".sst", ".wal")) else 1 for name in kinds
        ]
        weights = [
            w * 3 if "data.mdb" in n else w for n, w in zip(kinds, weights, strict=True)
        ]
        path = self.random.choice(self.random.choices(list(kinds.values()), weights)[0])
        older = self.root / f"{self.backend}-older" / path.relative_to(self.path)
        self.record("damage", f"about to {self.kind} {path}")
        try:
            self.record("damage", damage(path, self.kind, self.random, older))
        except FileNotFoundError:
            self.record("damage", f"RocksDB removed {path} first")

    def run(self) -> str:
        """Return "right" if every answer was right, or else how the member failed."""
        shutil.rmtree(self.scratch, ignore_errors=True)
        state = "killed" if self.was_killed else "closed"
        shutil.copytree(self.root / f"{self.backend}-{state}", self.path)
        if self.was_killed:
            open_marker.set_marker(self.path)
        self.record("acknowledged", STOPPED)
        outcomes = []
        if self.is_running:
            outcomes.append(self.child(self.use))
        else:
            self.damage()
            before = digest(self.path)
            logs = {path: path.read_bytes() for path in self.path.rglob("*.wal")}
            is_intact = self.seed % 3 == 0 and self.check(before)
            outcomes.append(self.child(self.use))
            if not (self.scratch / "opened").exists():
                self.assert_preserved(before, logs)
            if is_intact and outcomes != ["right"]:
                raise TrialError("check found nothing, but the member failed")
        outcomes.append(self.child(self.reopen))
        return next((name for name in ("fault", "error") if name in outcomes), "right")

    def use(self) -> str:
        store = open_store(self.path)
        KEEP_OPEN.append(store)
        self.record("opened", "")
        is_right = True
        for count in range(STOPPED, len(WRITES)):
            if count == DAMAGED and self.is_running:
                self.damage()
            if count == (DAMAGED if self.is_running else STOPPED):
                is_right = ask(store, count)
            apply(store, WRITES[count])
            self.record("acknowledged", count + 1)
            if count in (DAMAGED - 3, DAMAGED + 4):
                store.sync()
        is_right &= ask(store, len(WRITES))
        if self.random.random() < 0.5:
            store.close()
        return "right" if is_right else "error"

    def reopen(self) -> str:
        count = int((self.scratch / "acknowledged").read_text())
        with open_store(self.path) as store:
            # The write that failed may have taken effect.
            if count < len(WRITES):
                apply(store, WRITES[count])
            return "right" if ask(store, min(count + 1, len(WRITES))) else "error"

    def assert_preserved(self, before: dict[str, str], logs: dict[Path, bytes]) -> None:
        """Check that a refused start has changed no data.

        Damage may only be met while entries are replayed. By then the log has a new
        term, and RocksDB has moved the rows of its own log to a table.
        """
        after = digest(self.path)
        changed = [
            name
            for name, content in before.items()
            if name.endswith((".mdb", ".sst"))
            and content not in (after.get(name), EMPTY_DIGEST)
        ]
        changed += [
            path.name
            for path, content in logs.items()
            if not path.read_bytes().startswith(content.rstrip(b"\0"))
        ]
        if changed:
            raise TrialError(f"a refused start changed {changed}")

    def check(self, before: dict[str, str]) -> bool:
        """Check and salvage; return True if the directory is reported as intact."""
        result = self.child(self.salvage)
        if result in ("error", "fault"):
            raise TrialError(f"check or salvage ended in an {result}")
        if digest(self.path) != before:
            raise TrialError("check changed the directory")
        return bool(result)

    def salvage(self) -> bool:
        target, options = self.scratch / "saved", SourceOptions(wal=WAL_OPTIONS)
        try:
            saved = salvage(self.path, make_settings(target), PLUGINS, options)
        except FormatError:
            return False  # A flipped digit can look like a newer version.
        with revstore.open(target) as store:
            actual = {pair.key: pair.value for pair in store.range(prefix=b"")}
        if not saved.losses:
            assert actual == contents(STOPPED), "the salvage hides a loss"
        for key, value in actual.items():
            assert any(write.get(key) == value for write in WRITES), f"invented {key!r}"
        assert check(target, PLUGINS).problems == []
        return not saved.report.problems


def warm_up(root: Path) -> list[str]:
    """Return the modules that the trials will need."""
    for backend in BACKENDS:
        with open_store(root / f"{backend}-warm", backend) as store:
            store.put("key", "value")
        check(root / f"{backend}-warm", PLUGINS)
    return list(sys.modules)


def sweep(root: Path, seeds: range) -> Counter[str]:
    """Run the trials, print each failure, and count the outcomes."""
    root.mkdir(parents=True, exist_ok=True)
    for backend in BACKENDS:
        older = root / f"{backend}-older"
        steps = [partial(build, older, backend, 0, OLDER, close=True)]
        for state in ("closed", "killed"):
            path = root / f"{backend}-{state}"
            steps.append(partial(shutil.copytree, older, path))
            close = state == "closed"
            steps.append(partial(build, path, backend, OLDER, STOPPED, close=close))
        for step in steps:
            assert in_child(step, root) != "error"
    for module in in_child(partial(warm_up, root), root):
        with suppress(ImportError):
            import_module(module)
    gc.freeze()  # Keeps the children from copying our pages.
    outcomes = Counter[str]()
    for seed in seeds:
        trial = Trial(root, seed)
        try:
            outcomes[trial.run()] += 1
        except TrialError as failure:
            outcomes["failed"] += 1
            note = trial.scratch / "damage"
            done = note.read_text() if note.exists() else "no damage yet"
            state = "running" if trial.is_running else "stopped"
            sys.stdout.write(f"seed {seed}, {state}: {done}: {failure}\n")
            sys.stdout.flush()
    return outcomes


if __name__ == "__main__":
    first_seed, trials = map(int, sys.argv[2:])
    summary = sweep(Path(sys.argv[1]), range(first_seed, first_seed + trials))
    sys.stdout.write(f"{json.dumps(summary)}\n")
