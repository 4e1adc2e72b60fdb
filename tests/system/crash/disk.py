"""Power-cut simulation: a simulated disk for the WAL, file copies for the backend.

The WAL runs on ``SimulatedFiles``, which tracks what each sync made durable. A backend
cannot run on a simulated disk, so its directory is copied after every write, and a
power cut restores a copy that its durability guarantees allow:

- memory: always empty;
- lmdb: the state after the last write or, if that was not SYNC, the previous one;
- rocksdb: the latest state, with its log truncated anywhere past the last sync.

``test_system_calls`` covers power cuts in the middle of a backend write.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Generator, Sequence
from itertools import count
from math import inf
from pathlib import Path
from random import Random
from typing import Any

from revstore.errors import StorageError
from revstore.hookspecs import BackendPlugin, WalPlugin
from revstore.interfaces.backend import (
    Backend,
    BackendStats,
    Durability,
    Snapshot,
    WriteBatch,
)
from revstore.interfaces.wal import Wal, WalCapabilities
from revstore.plugin.manager import PluginManager
from revstore_conformance.simulated_disk import SimulatedFiles
from revstore_member.replica.startup.datadir import ID_FILE, MANIFEST
from revstore_wal.log import SegmentWal
from revstore_wal.options import SegmentOptions

LOG_DIRECTORY = Path("/node/wal")
BACKEND = "recorded"
LOG = "simulated"
COPY_ATTEMPTS_MAX = 20
_directory_numbers = count(1)


class BackendCopies:
    """The states that a backend directory may be in after a power cut."""

    def __init__(self, kind: str, workdir: Path) -> None:
        self.kind = kind
        self._workdir = workdir
        self._copies: list[Path] = []
        self._synced_logs: dict[str, int] = {}
        self.on_change: Callable[[], None] | None = None

    def changed(self, directory: Path, synced: bool) -> None:
        """Record the directory after a write or sync."""
        if self.kind == "memory":
            return
        copy = self._workdir / f"copy-{next(_directory_numbers)}"
        _copy(directory, copy)
        self._copies.append(copy)
        keep = 1 if synced or self.kind == "rocksdb" else 2
        for old in self._copies[:-keep]:
            shutil.rmtree(old)
        del self._copies[:-keep]
        if synced:
            logs = copy.glob("*.log")
            self._synced_logs = {path.name: path.stat().st_size for path in logs}
        if self.on_change is not None:
            self.on_change()

    def after_cut(self, target: Path, random: Random) -> None:
        """Fill ``target`` with a state that a power cut could leave."""
        if not self._copies:
            target.mkdir()
            return
        shutil.copytree(random.choice(self._copies), target)
        logs = sorted(target.glob("*.log"))
        if logs:
            size = logs[-1].stat().st_size
            synced = self._synced_logs.get(logs[-1].name, 0)
            cut = random.choice((synced, size, random.randint(synced, size)))
            with logs[-1].open("r+b") as file:
                file.truncate(cut)

    def after_kill(self, target: Path) -> None:
        """Fill ``target`` with the state that a process kill leaves."""
        if self._copies:
            shutil.copytree(self._copies[-1], target)
        else:
            target.mkdir()

    def clean_up(self) -> None:
        """Remove all copies."""
        for copy in self._copies:
            shutil.rmtree(copy)
        self._copies.clear()


def _copy(source: Path, target: Path) -> None:
    """Copy a backend's files: tables, then the manifest that lists them, then logs.

    Retry if a background compaction ran during the copy: the manifest could list an
    incomplete file as complete.
    """
    patterns = ("data.mdb", "format", "*.sst", "MANIFEST-*", "CURRENT", "OPTIONS-*")
    for _ in range(COPY_ATTEMPTS_MAX):
        target.mkdir()
        try:
            before = _sizes(source)
            for pattern in (*patterns, "IDENTITY", "rocksdict-config.json", "*.log"):
                for path in source.glob(pattern):
                    shutil.copyfile(path, target / path.name)
            if _sizes(source) == before:
                return
        except FileNotFoundError:
            pass
        shutil.rmtree(target)
    raise AssertionError(f"{source} keeps changing")


def _sizes(directory: Path) -> dict[str, int]:
    """Return the size of every file except RocksDB's info log."""
    files = [path for path in directory.iterdir() if not path.name.startswith("LOG")]
    return {path.name: path.stat().st_size for path in files}


class RecordedBackend(Backend):
    """A backend wrapper that records its files after each write and injects faults."""

    def __init__(self, inner: Backend, directory: Path, engine: BackendCopies) -> None:
        self.capabilities = inner.capabilities
        self._inner = inner
        self._directory = directory
        self._engine = engine
        self.writes_left: float = inf
        """Number of writes that will still succeed; negative once one has failed."""
        engine.changed(directory, synced=True)

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        self.writes_left -= 1
        if self.writes_left < 0:
            raise StorageError("injected backend write failure")
        self._inner.write(batch, durability)
        self._engine.changed(self._directory, durability >= Durability.SYNC)

    def sync(self) -> None:
        self._inner.sync()
        self._engine.changed(self._directory, synced=True)

    def snapshot(self) -> Snapshot:
        return self._inner.snapshot()

    def stats(self) -> BackendStats:
        return self._inner.stats()

    def compact(self) -> Generator[None, None, None]:
        return self._inner.compact()

    def verify(self) -> list[str]:
        return self._inner.verify()

    def close(self) -> None:
        self._inner.close()


class Plugins:
    """A plugin manager that supplies the current machine's WAL and backend."""

    def __init__(self, kind: str) -> None:
        self.machine: Machine | None = None
        self.manager = PluginManager({})
        self._real = real = self.manager.find("backend", kind)
        self.manager.register(
            BackendPlugin(
                name=BACKEND,
                summary="Copied after each write.",
                capabilities=real.capabilities,
                factory=self._make_backend,
                options=real.options,
            )
        )
        self.manager.register(
            WalPlugin(
                name=LOG,
                summary="On a simulated disk.",
                capabilities=WalCapabilities(persistent=True),
                factory=self._make_wal,
            )
        )

    def _make_backend(
        self, directory: Path, keyspaces: Sequence[str], options: Any
    ) -> Backend:
        assert self.machine is not None
        inner = self._real.factory(directory, keyspaces, options)
        backend = RecordedBackend(inner, directory, self.machine.engine)
        self.machine.backend = backend
        return backend

    def _make_wal(
        self, directory: Path, metadata: bytes, threaded: bool, options: Any
    ) -> Wal:
        assert self.machine is not None
        machine = self.machine
        return SegmentWal(
            LOG_DIRECTORY, metadata, threaded, machine.options, machine.files
        )


class Machine:
    """One data directory on disks whose power can be cut."""

    def __init__(
        self,
        kind: str,
        workdir: Path,
        options: SegmentOptions,
        files: SimulatedFiles | None = None,
    ) -> None:
        self.kind = kind
        self.files = files or SimulatedFiles()
        self._workdir = workdir
        self.options = options
        self.engine = BackendCopies(kind, workdir)
        self.directory = workdir / f"data-{next(_directory_numbers)}"
        self.backend: RecordedBackend | None = None

    def power_cut(self, random: Random) -> Machine:
        """Return a clone as a power cut would leave it; this machine keeps running."""
        clone = self._clone(self.files.crashed(random))
        if self.backend is None and self._engine_directory().exists():
            # The log is opened first, so the backend's files are still untouched.
            shutil.copytree(self._engine_directory(), clone._engine_directory())
        else:
            self.engine.after_cut(clone._engine_directory(), random)
        return clone

    def killed(self) -> Machine:
        """Return a clone as a process kill would leave it."""
        self.files.kill()
        clone = self._clone(self.files)
        self.engine.after_kill(clone._engine_directory())
        return clone

    def _clone(self, files: SimulatedFiles) -> Machine:
        clone = Machine(self.kind, self._workdir, self.options, files)
        log = Path("member/wal")
        (clone.directory / log).mkdir(parents=True)
        for file in (MANIFEST, log / ID_FILE):
            shutil.copyfile(self.directory / file, clone.directory / file)
        return clone

    def _engine_directory(self) -> Path:
        return self.directory / "member" / BACKEND

    def clean_up(self) -> None:
        """Remove the machine's files from the real disk."""
        self.engine.clean_up()
        shutil.rmtree(self.directory)
