"""Measures the volumes that hold a member's backend and its log.

This is all of the reserve's I/O, so a simulated member simply has no volumes.
"""

from __future__ import annotations

import os
from math import inf
from pathlib import Path

import msgspec


class Usage(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a member's volumes at one moment."""

    free_bytes: float = inf
    """On the backend's volume."""


class Volumes:
    """The directories of a member's backend and log."""

    def __init__(self, backend: Path, log: Path) -> None:
        self._backend = backend
        self._log = log

    def measure(self) -> Usage:
        """Never raises: a volume that cannot be measured counts as unlimited."""
        return Usage(free_bytes=free_bytes(self._backend))


def free_bytes(path: Path) -> float:
    """Return infinity if the file system does not tell."""
    try:
        status = os.statvfs(path)
    except OSError:
        return inf
    # Not ``f_bfree`` for root: in a container, it may not use the reserved blocks.
    return status.f_bavail * status.f_frsize if status.f_blocks else inf
