"""The state of a server's TLS files, which transports report for the metrics page."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec


class TlsFileStatus(msgspec.Struct, frozen=True):
    """A certificate, CA file or revocation list that a listener reloads."""

    file: str
    is_failing: bool
    """True while the file's current content cannot be loaded."""
    expires_at: float | None = None
    """The Unix time at which the first of the loaded certificates expires."""


reporters: set[Callable[[], Iterable[TlsFileStatus]]] = set()
"""A listener adds a function while it is open. The function must not block."""
