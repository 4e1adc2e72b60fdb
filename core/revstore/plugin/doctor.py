"""Smoke-tests a plugin in a temporary directory, without opening any ports."""

from __future__ import annotations

import inspect
import secrets
import tempfile
from collections.abc import Mapping
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from random import Random
from typing import Any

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
from revstore.plugin.scratch_stores import ADVICE, MEMBER_KEYSPACE, has_rows, with_store
from revstore.types import ConfState, Entry, HardState

Options = Mapping[str, Any]

_KEYSPACE = "doctor"
_METADATA = b"doctor"
_USED = f"its options point to a store that is in use, which was not changed; {ADVICE}"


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


def lone_start(has_external_log: bool) -> ConsensusStart:
    """Return the state of a new sole member, which needs no service."""
    start = ConsensusStart(
        1, HardState(), ConfState(voters=(1,)), 0, EmptyLog(), Random(0)
    )
    return replace(start, external_log=AbsentLog()) if has_external_log else start


def diagnose(
    manager: PluginManager, report: PluginReport, options: Options | None = None
) -> str:
    """Return the plugin's problem and how to fix it, or "" if it works."""
    if report.status not in ("ok", "driver missing"):
        return report.detail
    options = with_store(options or {}, f"doctor{secrets.token_hex(8)}")
    try:
        with tempfile.TemporaryDirectory(prefix="revstore-doctor-") as directory:
            _smoke_test(manager, report, Path(directory), options)
    except RevstoreError as exc:
        return str(exc)
    except Exception as exc:
        return f"{type(exc).__name__}: {exc}; report it to {report.distribution}"
    return ""


def _smoke_test(
    manager: PluginManager, report: PluginReport, directory: Path, options: Options
) -> None:
    if report.kind in ALL_KINDS:
        check_option_uses(manager.find(report.kind, report.name))
    if report.kind == "backend":
        for _ in range(2):  # Open twice to verify that close() releases the lock.
            _exercise_backend(manager, report.name, directory / "data", options)
    elif report.kind == "wal":
        for _ in range(2):
            _exercise_log(manager, report.name, directory / "wal", options)
    elif report.kind == "consensus":
        _exercise_consensus(manager, report, options)
    elif report.kind == "transport":
        check_signatures(manager.make_transport(report.name, options), Transport)
    elif report.kind in OPTIONAL_KINDS:
        _exercise_optional(manager, report.kind, report, options)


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
    manager: PluginManager, kind: Kind, report: PluginReport, options: Options
) -> None:
    if report.status == "driver missing":
        raise PluginError(report.detail)
    # The factory may insist on an option that only the user knows, such as a key.
    with nullcontext() if options else suppress(ConfigError):
        instance = getattr(manager, f"make_{kind}")(report.name, options)
        check_signatures(instance, get_interface(kind))
        if hasattr(instance, "close"):
            instance.close()


def _exercise_consensus(
    manager: PluginManager, report: PluginReport, options: Options
) -> None:
    is_external = manager.find("consensus", report.name).capabilities.external_log
    # Its driver is loaded only to connect, which needs the user's settings.
    if is_external and report.status == "driver missing":
        raise PluginError(report.detail)
    start = lone_start(is_external)
    check_signatures(manager.make_consensus(report.name, start, options), Consensus)


def _exercise_log(
    manager: PluginManager, name: str, directory: Path, options: Options
) -> None:
    with closing(manager.make_wal(name, directory, _METADATA, False, options)) as wal:
        check_signatures(wal, Wal)
        if options and wal.recovery().metadata != _METADATA:
            raise ConfigError(_USED)


def _exercise_backend(
    manager: PluginManager, name: str, directory: Path, options: Options
) -> None:
    keyspaces = [_KEYSPACE, MEMBER_KEYSPACE]
    with closing(manager.make_backend(name, directory, keyspaces, options)) as backend:
        check_signatures(backend, Backend)
        if options and has_rows(backend, MEMBER_KEYSPACE):
            raise ConfigError(_USED)
        batch = WriteBatch()
        batch.put(_KEYSPACE, b"key", b"value")
        backend.write(batch, min(Durability.SYNC, backend.capabilities.durability_max))
        with backend.snapshot() as snapshot:
            check_signatures(snapshot, Snapshot)
            if snapshot.get(_KEYSPACE, b"key") != b"value":
                raise PluginError(f"backend {name!r} did not return the stored value")
