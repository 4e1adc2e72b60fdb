"""Converts data in older formats before a store opens (docs/design/migrations.md).

Invariants:

1. A store is built only on rows in the current format; ``read_ledger`` refuses others.
2. Each step leaves data that it can convert again, wherever it is stopped.
3. A row that is found to be damaged stops the conversion, and gets no checksum.

Every start loads this module. The others load only if there is old data.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from importlib import import_module
from typing import Any

from revstore.common import logs
from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import Backend
from revstore.version import DIRECTORY_FORMAT, revstore_version
from revstore_member.state.mvcc.rows.meta_row import FORMAT, oldest_format

LOG = logs.get(__name__)

STEPS = (
    (1, "revstore_member.state.migrations.format_1"),
    (2, "revstore_member.state.migrations.format_2"),
)
"""In order: a format of the rows, and the module whose ``convert`` gives the next one."""
GROWTH_MAX = 1.01
"""A backend that the steps have grown by more than this factor is defragmented."""
COUNTED_SHARE_MIN = 0.4
"""The least share of a RocksDB store that the engine's own estimate counts for long.
After a restart, the estimate can be near 0 until the next merge."""

OnBatch = Callable[[], None]
"""Called between two batches. It may raise an exception to stop the work."""


def go_on() -> None:
    """An ``OnBatch`` that does nothing."""


def is_due(engine: Backend) -> bool:
    """Return whether there are rows in an older format. Raises: StorageError."""
    return _oldest_format(engine) < FORMAT


def migrate(engine: Backend, on_batch: OnBatch = go_on) -> None:
    """Convert all rows to the current format. Current ones are left untouched.

    Raises:
        CorruptionError: a row is damaged.
        FormatError: the data was written by a newer version.
        StorageError: the backend failed, or its disk is full.
    """
    oldest = _oldest_format(engine)
    if oldest == FORMAT:
        return
    LOG.info("converting the store", format=oldest, to=FORMAT)
    try:
        engine.prepare_writes()  # The engine converts its own files first.
        size_before = engine.stats().size_in_use_bytes
        for version, module in STEPS:
            if oldest <= version:
                import_module(module).convert(engine, on_batch)
    except CorruptionError:
        raise
    except StorageError as exc:
        raise StorageError(
            f"cannot convert the data of an earlier release: {exc}. Nothing is lost, "
            "and the next start goes on; the disk may need room for as much data again"
        ) from exc
    if engine.stats().size_in_use_bytes > GROWTH_MAX * size_before:
        _defragment(engine, on_batch)
    LOG.info("finished converting the store")


def size_that_outgrew(engine: Backend, quota_bytes: int) -> int:
    """Return the backend's size if only the upgrade puts it over the quota, else 0.

    An old RocksDB store was held to its quota by the engine's estimate of live data,
    which is too low. Until ``prepare_writes``, such a store reports that estimate.

    Raises: StorageError.
    """
    stats = engine.stats()
    size = stats.size_in_use_bytes
    if stats.previously_counted_bytes is None:
        return 0
    counted = max(stats.previously_counted_bytes, COUNTED_SHARE_MIN * size)
    return size if quota_bytes > 0 and counted <= quota_bytes < size else 0


def mark_manifest(manifest: dict[str, Any]) -> dict[str, Any]:
    """The last step: return a manifest in the current directory format.

    That keeps out a program that knows only format 1, and so only the legacy rules.
    It converts no rows, so the directory writes it once nothing can refuse the start.
    """
    if int(manifest["format"]) >= DIRECTORY_FORMAT:
        return manifest
    return manifest | {"format": DIRECTORY_FORMAT, "revstore": revstore_version()}


def _oldest_format(engine: Backend) -> int:
    with engine.snapshot() as snapshot:
        return oldest_format(snapshot)


def _defragment(engine: Backend, on_batch: OnBatch) -> None:
    """Split pages and deleted rows would otherwise count toward the quota."""
    if not engine.capabilities.compact:
        return
    LOG.info("defragmenting the converted store")
    try:
        with closing(engine.compact()) as steps:
            for _ in steps:
                on_batch()
    except CorruptionError:
        raise
    except StorageError as exc:
        LOG.warn("the converted store has grown; defragment it", reason=f"{exc}")
