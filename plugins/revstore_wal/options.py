"""Options for the "segment" write-ahead log."""

from __future__ import annotations

import msgspec

from revstore.errors import ConfigError

SEGMENT_BYTES_MIN = 512
SEGMENT_BYTES_MAX = 1 << 30
ZERO_BYTES_MAX = 16 << 20


class SegmentOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    segment_bytes: int = 16 * 1024 * 1024
    """Preallocated segment size."""
    tail_bytes_max: int = 8 * 1024 * 1024
    """Size limit for the in-memory cache of recent entries."""
    sample_bytes: int = 64 * 1024
    """Interval, in bytes, at which entry offsets are recorded in the index."""
    zero_bytes: int = 512 * 1024
    """Size of the pieces of zeros that are written ahead of the records; 0 for none."""
    unsafe_no_fsync: bool = False
    """Skip all syncs. A power failure can then lose or corrupt acknowledged data."""

    def check(self) -> None:
        """Raise ConfigError if a value is out of range."""
        for name, low, high in (
            ("segment_bytes", SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX),
            ("tail_bytes_max", 0, 1 << 40),
            ("sample_bytes", 1, SEGMENT_BYTES_MAX),
            ("zero_bytes", 0, ZERO_BYTES_MAX),
        ):
            if not low <= (value := getattr(self, name)) <= high:
                raise ConfigError(
                    f"wal option {name} must be between {low} and {high}, got {value}"
                )
