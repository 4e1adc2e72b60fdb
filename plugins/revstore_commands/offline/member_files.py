"""Read-only access to a stopped member's data, however damaged it is."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from revstore.common.file_kinds import wrong_kind
from revstore.common.platform import try_lock
from revstore.errors import ConfigError, CorruptionError, LockedError
from revstore.interfaces.backend import Backend, Pair, Snapshot
from revstore.interfaces.inspection import BackendInspection, Gap, LogInspection
from revstore.interfaces.wal import Wal, WalRecovery
from revstore.plugin.manager import PluginManager
from revstore.types import Entry
from revstore_member.layers.inspection import LayeredEntries, LayeredRows
from revstore_member.replica.damage.repair_files import check_in_place
from revstore_member.replica.settings import PluginChoice
from revstore_member.replica.startup.bootstrap import open_backend
from revstore_member.replica.startup.datadir import ID_FILE, LOCK, MEMBER, check_ids
from revstore_member.replica.startup.manifest import (
    MANIFEST,
    SWITCHING,
    Manifest,
    check_layers,
    has_data,
    is_intact,
    read_manifest,
)
from revstore_member.replica.startup.open_marker import check_not_copied
from revstore_member.replica.startup.stopped_member import (
    SourceOptions,
    find_log,
    stored_layers,
)
from revstore_member.replica.storage.snapshot_inbox import FileInbox
from revstore_member.state.migrations.copies import ConvertingRefill
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.rows.meta_row import STATE_KEY, StoreState, decode_state
from revstore_member.state.snapshot.install import Installation

DEFAULT_BACKEND = "lmdb"
DEFAULT_WAL = "segment"
READ_BYTES = 4 << 20


def inspect_manifest(path: Path) -> Manifest:
    """Return the manifest or, if it is lost, what the files suggest.

    Raises:
        ConfigError: ``path`` is not a revstore data directory, or a repair has moved
            its files.
    """
    check_in_place(path)
    with suppress(CorruptionError):
        if has_data(path):
            return read_manifest(path)
    names = {file.parent.name for file in path.glob(f"{MEMBER}/*/{ID_FILE}")} - {"wal"}
    if len(names) != 1:
        raise ConfigError(wrong_kind(path, "a revstore data directory"))
    return {"backend": names.pop(), "wal": DEFAULT_WAL}


class MemberFiles:
    """A member's log and backend. The stack passed to the constructor closes them."""

    def __init__(
        self,
        path: Path,
        options: SourceOptions,
        plugins: PluginManager,
        stack: ExitStack,
    ) -> None:
        """Raises: ConfigError, LockedError, FormatError, StorageError."""
        self.path = path
        self.manifest = manifest = inspect_manifest(path)
        self.backend_path = path / MEMBER / manifest["backend"]
        self.wal_path = find_log(path, manifest, options.wal_dir)
        plugin = plugins.find("backend", manifest["backend"])
        self.is_persistent = plugin.capabilities.persistent
        self.problems: list[str] = []
        """Damage that was found while opening."""
        self._plugins, self._stack = plugins, stack
        _lock(path, stack)
        if manifest.get(SWITCHING):
            raise ConfigError(
                f"a change of layers was interrupted while it moved the files of {path}; "
                "start the member once, which moves the rest"
            )
        self._layers = layers = stored_layers(manifest, options, plugins)
        if "format" in manifest:  # Else it is only a guess.
            check_layers(path, manifest, layers)
        self._check_directory(path)
        self.log: LogInspection | None = None
        self.recovery: WalRecovery | None = None
        """None if the log is damaged."""
        try:
            self.log = stack.enter_context(self._open_log(options))
            if layers is not None:
                self.log = LayeredEntries(self.log, layers)
            self.recovery = self.log.recovery()
        except CorruptionError as exc:
            # The log may have been moved, and not every manifest records its place.
            is_missing = not self.wal_path.exists()
            hint = "; if the log is elsewhere, pass --wal-dir" if is_missing else ""
            self.problems.append(f"{exc}{hint}")
        self.backend: BackendInspection = _NoBackend()
        try:
            self.backend = stack.enter_context(self._open_backend(options))
            if layers is not None:
                self.backend = LayeredRows(self.backend, layers)
        except CorruptionError as exc:
            self.problems.append(str(exc))
        self._install(path / MEMBER / "snapshot.in")

    def state(self) -> StoreState | None:
        """Return the backend's state, or None if its row is damaged."""
        row = InspectionView(self.backend).get(tables.META, STATE_KEY)
        with suppress(CorruptionError):
            return StoreState() if row is None else decode_state(row)
        return None

    def _check_directory(self, path: Path) -> None:
        if not is_intact(path):
            self.problems.append(f"{path / MANIFEST} is damaged or missing")
        try:
            check_not_copied(path)
            if "id" in self.manifest:
                check_ids(path, self.backend_path, self.wal_path, self.manifest)
        except (ConfigError, CorruptionError) as exc:
            self.problems.append(str(exc))

    def _open_log(self, options: SourceOptions) -> LogInspection:
        name, plugins = self.manifest["wal"], self._plugins
        if inspect := plugins.find("wal", name).inspect:
            return inspect(
                self.wal_path, plugins.convert_options("wal", name, options.wal)
            )
        copy = self._copy(self.wal_path)
        return _OpenLog(plugins.make_wal(name, copy, b"", False, options.wal))

    def _open_backend(self, options: SourceOptions) -> BackendInspection:
        name, plugins = self.manifest["backend"], self._plugins
        if inspect := plugins.find("backend", name).inspect:
            converted = plugins.convert_options("backend", name, options.backend)
            return inspect(self.backend_path, converted)
        copy = self._copy(self.backend_path)
        return _OpenBackend(
            plugins.make_backend(name, copy, tables.KEYSPACES, options.backend)
        )

    def _copy(self, directory: Path | None) -> Path:
        scratch = self._stack.enter_context(
            TemporaryDirectory(prefix="revstore-check-")
        )
        if directory is not None and directory.is_dir():
            shutil.copytree(directory, scratch, dirs_exist_ok=True)
        return Path(scratch)

    def _install(self, inbox: Path) -> None:
        """Read from the received snapshot instead, if a start would install it."""
        if (file := FileInbox(inbox, layers=self._layers).open()) is None:
            return
        self._stack.enter_context(file)
        choice = PluginChoice(DEFAULT_BACKEND)
        backend = open_backend(self._plugins, choice, self._copy(None), self._layers)
        self._stack.callback(backend.close)
        try:
            installation = Installation(backend, file, ConvertingRefill)
            with closing(installation):
                index, state = installation.header.index, self.state()
                if (state is not None and state.applied_index >= index) or (
                    self.recovery is not None and index > self.recovery.snapshot.index
                ):
                    return
                while not installation.step():
                    pass
        except CorruptionError as exc:
            self.problems.append(f"{inbox}: {exc}")
        else:
            self.backend = _OpenBackend(backend)


def _lock(path: Path, stack: ExitStack) -> None:
    """Keep a server out while we read. Raises LockedError if one is running."""
    with suppress(FileNotFoundError):
        handle = os.open(path / LOCK, os.O_RDONLY | os.O_CLOEXEC)
        stack.callback(os.close, handle)
        if not try_lock(handle, shared=True):
            raise LockedError(f"{path} is open in a running process; stop it first")


class InspectionView(Snapshot):
    """Presents an inspection as a read view. It skips gaps, and scans only forward."""

    def __init__(self, inspection: BackendInspection) -> None:
        self._inspection = inspection
        self._recent: dict[str, dict[bytes, bytes]] = {}
        """The rows that were last read from each keyspace."""
        self.gaps: dict[tuple[str, str], None] = {}
        """The keyspace and reason of each gap that a scan has met."""

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        """See ``Snapshot.get``."""
        if (value := self._recent.get(keyspace, {}).get(key)) is not None:
            return value
        for part in self._inspection.rows(keyspace, key):
            if not isinstance(part, Gap) and part[-1][0] >= key:
                self._recent[keyspace] = dict(part)
                return self._recent[keyspace].get(key)
        return None

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """See ``Snapshot.get_many``."""
        return [self.get(keyspace, key) for key in keys]

    def get_neighbors(self, keyspace: str, key: bytes) -> tuple[None, None]:
        """Return no rows: the inspection has already reported any gap around a key."""
        return None, None

    def scan(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        *,
        reverse: bool = False,
        limit: int = 0,
        chunk: int = 1000,
    ) -> Iterator[list[Pair]]:
        """See ``Snapshot.scan``."""
        if reverse:
            return
        count = 0
        for part in self._inspection.rows(keyspace, lo):
            if isinstance(part, Gap):
                self.gaps[keyspace, part.reason] = None
                continue
            rows = [row for row in part if row[0] >= lo and (hi is None or row[0] < hi)]
            rows = rows[: limit - count] if limit else rows
            self._recent[keyspace] = dict(rows)
            for start in range(0, len(rows), chunk):
                yield rows[start : start + chunk]
            count += len(rows)
            if 0 < limit <= count or (hi is not None and part[-1][0] >= hi):
                return

    def close(self) -> None:
        """Do nothing: the inspection's owner closes it."""


class _NoBackend(BackendInspection):
    """Stands in for a backend that cannot be opened."""

    def problems(self) -> list[str]:
        return []

    def rows(self, keyspace: str, lo: bytes = b"") -> Iterator[list[Pair] | Gap]:
        return iter(())

    def close(self) -> None:
        """Do nothing."""


class _OpenBackend(BackendInspection):
    """Inspects a backend through its ordinary interface."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def problems(self) -> list[str]:
        try:
            return self._backend.verify() if self._backend.capabilities.verify else []
        except CorruptionError as exc:
            return [str(exc)]

    def rows(self, keyspace: str, lo: bytes = b"") -> Iterator[list[Pair] | Gap]:
        try:
            with self._backend.snapshot() as snapshot:
                yield from snapshot.scan(keyspace, lo, None, chunk=64)
        except CorruptionError as exc:
            yield Gap(str(exc))

    def close(self) -> None:
        self._backend.close()


class _OpenLog(LogInspection):
    """Inspects a log through its ordinary interface."""

    def __init__(self, wal: Wal) -> None:
        self._wal = wal

    def recovery(self) -> WalRecovery:
        for _ in self._read():
            pass
        return self._wal.recovery()

    def entries(self) -> Iterator[Entry]:
        with suppress(CorruptionError):
            yield from self._read()

    def _read(self) -> Iterator[Entry]:
        index, end = self._wal.first_index(), self._wal.last_index() + 1
        while index < end:
            batch = self._wal.read(index, end, READ_BYTES)
            yield from batch
            index += len(batch)

    def close(self) -> None:
        self._wal.close()
