"""Trying a plugin out: import its driver, make it with defaults, close it.

Invariants:

1. What is made lives in a temporary directory and is closed again.
2. Nothing is listened on: a transport is made but not started.
"""

from __future__ import annotations

import inspect
import tempfile
from pathlib import Path
from random import Random

from revstore.errors import PluginError, RevstoreError
from revstore.interfaces.backend import Backend, Durability, Snapshot, WriteBatch
from revstore.interfaces.consensus import Consensus, ConsensusStart
from revstore.interfaces.transport import Transport
from revstore.interfaces.wal import Wal
from revstore.plugin.manager import PluginManager
from revstore.plugin.report import PluginReport
from revstore.types import ConfState, Entry, HardState

_KEYSPACE = "doctor"


class EmptyLog:
    """A log without any entry, for making a consensus machine."""

    def first_index(self) -> int:
        """Raises: nothing."""
        return 1

    def last_index(self) -> int:
        """Raises: nothing."""
        return 0

    def term(self, index: int) -> int | None:
        """Raises: nothing."""
        return 0 if index == 0 else None

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        """Raises: nothing."""
        return []


def diagnose(manager: PluginManager, report: PluginReport) -> str:
    """What is wrong with a plugin and what to do, empty if it works."""
    if report.status not in ("ok", "driver missing"):
        return report.detail
    try:
        with tempfile.TemporaryDirectory(prefix="revstore-doctor-") as folder:
            _try_out(manager, report, Path(folder))
    except RevstoreError as exc:
        return str(exc)
    except Exception as exc:
        return f"{type(exc).__name__}: {exc}; report it to {report.distribution}"
    return ""


def _try_out(manager: PluginManager, report: PluginReport, folder: Path) -> None:
    if report.kind == "backend":
        _try_backend(manager, report.name, folder)
    elif report.kind == "wal":
        for _ in range(2):  # The second time, closing must have released the lock.
            wal = manager.make_wal(report.name, folder / "wal", b"doctor", False)
            check_signatures(wal, Wal)
            wal.close()
    elif report.kind == "consensus":
        start = ConsensusStart(
            id=1,
            hard_state=HardState(),
            conf_state=ConfState(voters=(1,)),
            applied=0,
            log=EmptyLog(),
            random=Random(0),
        )
        check_signatures(manager.make_consensus(report.name, start), Consensus)
    elif report.kind == "transport":
        check_signatures(manager.make_transport(report.name), Transport)


def check_signatures(product: object, interface: type) -> None:
    """Compare the parameters of each method with those of the interface.

    Raises:
        PluginError: a call as core makes it would fail; the message has both signatures.
    """
    for name, function in vars(interface).items():
        if name.startswith("_") or not inspect.isfunction(function):
            continue
        wanted = inspect.signature(function)
        found = inspect.signature(getattr(type(product), name))
        shared = [one for one in found.parameters if one in wanted.parameters]
        try:
            found.bind(**dict.fromkeys(wanted.parameters))
            fits = shared == [one for one in wanted.parameters if one in shared]
        except TypeError:
            fits = False
        if not fits:
            raise PluginError(
                f"{type(product).__name__}.{name}{found} must take what the interface says: "
                f"{name}{wanted}"
            )


def _try_backend(manager: PluginManager, name: str, folder: Path) -> None:
    # The second time, closing must have released the lock.
    for _ in range(2):
        _use_backend(manager, name, folder / "data")


def _use_backend(manager: PluginManager, name: str, folder: Path) -> None:
    backend = manager.make_backend(name, folder, [_KEYSPACE])
    try:
        check_signatures(backend, Backend)
        batch = WriteBatch()
        batch.put(_KEYSPACE, b"key", b"value")
        backend.write(batch, min(Durability.SYNC, backend.capabilities.durability_max))
        with backend.snapshot() as snapshot:
            check_signatures(snapshot, Snapshot)
            if snapshot.get(_KEYSPACE, b"key") != b"value":
                raise PluginError(f"backend {name!r} does not return what was written")
    finally:
        backend.close()
