"""The capabilities of the ``sqlitelog`` write-ahead log."""

from __future__ import annotations

from revstore.interfaces.wal import WalCapabilities

CAPABILITIES = WalCapabilities(persistent=True)
