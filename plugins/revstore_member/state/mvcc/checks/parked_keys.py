"""Tells parked rows from live ones in a store that may be damaged.

A mark and a stub each prove that a row is parked. So one damaged row neither brings a
deleted key back, nor hides the live keys after it.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from contextlib import suppress

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Pair, Snapshot
from revstore_member.state.mvcc.checks.checksums import Ledger
from revstore_member.state.mvcc.rows.parked import ParkedView
from revstore_member.state.mvcc.tables import REPLACED, user_key


class TolerantView(ParkedView):
    """Hides the rows of ``keys``, and leaves it to its reader to find damage."""

    def __init__(self, engine: Snapshot, ledger: Ledger, keys: set[bytes]) -> None:
        super().__init__(engine, engine, ledger.suffix_bytes)
        self._ledger = ledger
        self._keys = keys

    def add_stubs(self, rows: Iterable[Pair]) -> None:
        """Also hide the keys of the intact stubs among these rows of REPLACED."""
        for row_key, stored in rows:
            value = self._resolve(row_key, stored)
            if value != stored and self._ledger.is_intact(REPLACED, row_key, value):
                self._keys.add(user_key(row_key))

    def is_parked(self, key: bytes) -> bool:
        """See ``ParkedView.is_parked``."""
        return key in self._keys

    def _find_parked(self, keys: list[bytes]) -> Container[bytes]:
        return self._keys

    def _resolve(self, row_key: bytes, stored: bytes) -> bytes:
        with suppress(CorruptionError):
            return super()._resolve(row_key, stored)
        return stored
