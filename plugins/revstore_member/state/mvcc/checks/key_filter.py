"""A Bloom filter of the keys in CURRENT, which confirms most misses cheaply.

It only confirms an absence, and never answers a read by itself (docs/design/checksums.md).

Invariants:

1. Below ``end``, the filter has every key of every read view that was opened after the
   filter was created. Writers therefore add the keys that they create or delete, before
   the write, and readers add the older keys.
2. Opening scans nothing. Misses that the filter could not confirm pay for the scan.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import combinations, cycle, islice

from google_crc32c import value as crc

from revstore.common import native
from revstore_member.state.mvcc.checks.checksums import FLUSH

BYTES_MIN = 1 << 20
BYTES_MAX = 8 << 20
BYTES_PER_KEY = 4
"""For a new filter. It is replaced at one byte, where it confirms about 90% of misses."""

_PATTERNS = [sum(1 << bit for bit in bits) for bits in combinations(range(8), 3)]
_MASKS = tuple(islice(cycle(_PATTERNS), 256))
"""A key sets three bits of one byte. The top byte of its CRC chooses them."""


class KeyFilter:
    """See the invariants above. Safe on any thread."""

    def __init__(self) -> None:
        self.end: bytes | None = b""
        """The key at which the scan continues, or None once it is complete."""
        self.unconfirmed = 0
        """The misses at or after ``end`` since the last step of the scan."""
        self._bits = bytearray()
        self._last = 0
        self._keys = 0
        """The number of keys added, including repeats."""
        self._lock = native.Lock()

    def excludes(self, key: bytes) -> bool:
        """Return True if the key certainly does not exist."""
        end = self.end
        if end is not None and key >= end:
            self.unconfirmed += 1
            return False
        code: int = crc(key)
        mask = _MASKS[code >> 24]
        return self._bits[code & self._last] & mask != mask

    def add(self, keys: Collection[bytes], stored_keys: int) -> None:
        """Add keys. The first call sizes the filter for ``stored_keys``.

        Kernel: ``flush_kernel.add_to_filter`` (tests/system/kernels/compare_flush.py).
        """
        with self._lock:
            if not self._bits:
                self._bits = bytearray(_size_for(stored_keys))
                self._last = len(self._bits) - 1
            bits, last = self._bits, self._last
            if FLUSH.code is not None:
                FLUSH.code.add_to_filter(bits, keys, _MASKS)
            else:
                for code in map(crc, keys):
                    bits[code & last] |= _MASKS[code >> 24]
            self._keys += len(keys)

    def is_worn_out(self, stored_keys: int) -> bool:
        """Return True if a new filter would confirm many more misses."""
        size = len(self._bits)
        is_improvable = size < _size_for(stored_keys) or self._keys > 3 * stored_keys
        return self._keys > size and is_improvable


def _size_for(keys: int) -> int:
    return min(max(1 << (keys * BYTES_PER_KEY).bit_length(), BYTES_MIN), BYTES_MAX)
