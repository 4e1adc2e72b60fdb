"""Smoke-tests a plugin in a temporary directory, without opening any ports."""

from __future__ import annotations

import inspect
import tempfile
from contextlib import closing, suppress
from pathlib import Path
from random import Random

from msgspec.structs import replace

from revstore.errors import ConfigError, PluginError, RevstoreError
from revstore.interfaces.backend import Backend, Durability, Snapshot, WriteBatch
from revstore.interfaces.consensus import Consensus, ConsensusStart
from revstore.interfaces.transport import Transport
from revstore.interfaces.wal import Wal
from revstore.plugin.descriptors import check_option_uses
from revstore.plugin.kinds import ALL_KINDS, OPTIONAL_KINDS, Kind, get_interface
from revstore.plugin.manager import PluginManager
from revstore.plugin.report import PluginReport
from revstore.types import ConfState, Entry, HardState

_KEYSPACE = "doctor"


class EmptyLog:
    """An empty log, used to instantiate a consensus plugin."""

    def first_index(self) -> int:
        return 1

    def last_index(self) -> int:
        return 0

    def term(self, index: int) -> int | None:
        return 0 if index == 0 else None

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        return []


class AbsentLog:
    """Lets a plugin with an external log be instantiated without its service."""

    cluster_id = 1

    def call(self, work: object, done: object) -> None:
        """Never completes."""

    def save_snapshot(self) -> None:
        """Does nothing."""

    def load_snapshot(self) -> None:
        """Does nothing."""


def diagnose(manager: PluginManager, report: PluginReport) -> str:
    """Return the plugin's problem and how to fix it, or "" if it works."""
    if report.status not in ("ok", "driver missing"):
        return report.detail
    try:
        with tempfile.TemporaryDirectory(prefix="revstore-doctor-") as directory:
            _smoke_test(manager, report, Path(directory))
    except RevstoreError as exc:
        return str(exc)
    except Exception as exc:
        return f"{type(exc).__name__}: {exc}; report it to {report.distribution}"
    return ""


def _smoke_test(manager: PluginManager, report: PluginReport, directory: Path) -> None:
    if report.kind in ALL_KINDS:
        check_option_uses(manager.find(report.kind, report.name))
    if report.kind == "backend":
        for _ in range(2):  # Open twice to verify that close() releases the lock.
            _exercise_backend(manager, report.name, directory / "data")
    elif report.kind == "wal":
        for _ in range(2):
            wal = manager.make_wal(report.name, directory / "wal", b"doctor", False)
            check_signatures(wal, Wal)
            wal.close()
    elif report.kind == "consensus":
        _exercise_consensus(manager, report)
    elif report.kind == "transport":
        check_signatures(manager.make_transport(report.name), Transport)
    elif report.kind in OPTIONAL_KINDS:
        _exercise_optional(manager, report.kind, report)


def check_signatures(instance: object, interface: type) -> None:
    """Raise PluginError if a method cannot be called the way the interface defines."""
    for name, function in vars(interface).items():
        if name.startswith("_") or not inspect.isfunction(function):
            continue
        expected = inspect.signature(function)
        actual = inspect.signature(getattr(type(instance), name))
        shared = [p for p in actual.parameters if p in expected.parameters]
        try:
            actual.bind(**dict.fromkeys(expected.parameters))
            compatible = shared == [p for p in expected.parameters if p in shared]
        except TypeError:
            compatible = False
        if not compatible:
            raise PluginError(
                f"{type(instance).__name__}.{name}{actual} must match "
                f"the interface signature: {name}{expected}"
            )


def _exercise_optional(
    manager: PluginManager, kind: Kind, report: PluginReport
) -> None:
    if report.status == "driver missing":
        raise PluginError(report.detail)
    # The factory may insist on an option that only the user knows, such as a key.
    with suppress(ConfigError):
        instance = getattr(manager, f"make_{kind}")(report.name)
        check_signatures(instance, get_interface(kind))
        if hasattr(instance, "close"):
            instance.close()


def _exercise_consensus(manager: PluginManager, report: PluginReport) -> None:
    start = ConsensusStart(
        1, HardState(), ConfState(voters=(1,)), 0, EmptyLog(), Random(0)
    )
    if manager.find("consensus", report.name).capabilities.external_log:
        # Its driver is loaded only to connect, which needs the user's settings.
        if report.status == "driver missing":
            raise PluginError(report.detail)
        start = replace(start, external_log=AbsentLog())
    check_signatures(manager.make_consensus(report.name, start), Consensus)


def _exercise_backend(manager: PluginManager, name: str, directory: Path) -> None:
    with closing(manager.make_backend(name, directory, [_KEYSPACE])) as backend:
        check_signatures(backend, Backend)
        batch = WriteBatch()
        batch.put(_KEYSPACE, b"key", b"value")
        backend.write(batch, min(Durability.SYNC, backend.capabilities.durability_max))
        with backend.snapshot() as snapshot:
            check_signatures(snapshot, Snapshot)
            if snapshot.get(_KEYSPACE, b"key") != b"value":
                raise PluginError(f"backend {name!r} did not return the stored value")
