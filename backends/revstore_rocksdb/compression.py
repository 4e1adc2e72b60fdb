"""Chooses the last level's compression while ``compression_last`` is auto.

lz4 takes half the CPU time of zstd, but can take twice the space. So zstd is used
wherever the quota may run short. A store that fits its quota only with zstd, as an
inherited one may (``layout``), then still fits after a restore or on a new member.
"""

from __future__ import annotations

from contextlib import suppress

import rocksdict
from msgspec.structs import replace

from revstore_rocksdb.declarations import RocksdbOptions
from revstore_rocksdb.engine import block_bytes, read_property

LZ4_QUOTA_SHARE_MAX = 0.25
_NAMES = {"none": "kNoCompression", "lz4": "kLZ4Compression", "zstd": "kZSTD"}


class Compression:
    """The compression for new tables. Only the backend's writer may use it."""

    def __init__(self, options: RocksdbOptions) -> None:
        self.quota_bytes = 0
        self._configured = options
        self._has_loaded = False
        self.options = options
        """The backend's options, with the current choice."""
        # Opening can start a merge, before the quota is known.
        if options.compression_last == "auto":
            self.options = replace(options, compression_last="zstd")

    def adapt(self, db: rocksdict.Rdict, *, is_load: bool = False) -> None:
        """Call this before tables are written. Driver errors propagate."""
        if self._configured.compression_last != "auto":
            return
        self._has_loaded |= is_load
        if self.quota_bytes:
            size = read_property(db, "live-sst-files-size")
            may_run_short = size > LZ4_QUOTA_SHARE_MAX * self.quota_bytes
        else:
            # A restore does not know the member's quota.
            may_run_short = is_load = self._has_loaded
        options = self._configured
        if may_run_short:
            options = replace(options, compression_last="zstd")
            # Loaded tables count toward the quota long before a merge rewrites them.
            if is_load and options.compression == "lz4":
                options = replace(options, compression="zstd")
        if options != self.options:
            # They take effect even if a full disk keeps RocksDB from saving them.
            with suppress(Exception):
                db.set_options(_mutable_options(options))
            self.options = options


def _mutable_options(options: RocksdbOptions) -> dict[str, str]:
    last = "lz4" if options.compression_last == "auto" else options.compression_last
    return {
        "compression": _NAMES[options.compression],
        "bottommost_compression": _NAMES[last],
        "block_based_table_factory": f"{{block_size={block_bytes(options)};}}",
    }
