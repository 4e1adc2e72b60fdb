"""Registers the "segment" write-ahead log."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from revstore.hookspecs import WalPlugin, hookimpl
from revstore.interfaces.inspection import LogInspection
from revstore.interfaces.wal import Wal, WalCapabilities
from revstore_wal.options import SegmentOptions


def _open(directory: Path, metadata: bytes, threaded: bool, options: Any) -> Wal:
    from revstore_wal.log import SegmentWal

    return SegmentWal(directory, metadata, threaded, options)


def _inspect(directory: Path, options: Any) -> LogInspection:
    from revstore_wal.inspection import SegmentInspection

    return SegmentInspection(directory, options or SegmentOptions())


@hookimpl
def revstore_register_wal(register: Callable[[WalPlugin], None]) -> None:
    register(
        WalPlugin(
            name="segment",
            summary="Preallocated segments in etcd's format, group commit, CRC-32C.",
            capabilities=WalCapabilities(persistent=True),
            factory=_open,
            inspect=_inspect,
            options=SegmentOptions,
            small_options={
                "segment_bytes": 8192,
                "tail_bytes_max": 2048,
                "sample_bytes": 1024,
                "zero_bytes": 2048,
            },
        )
    )
