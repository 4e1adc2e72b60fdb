"""Row checksums, and the ledger of counts and sums (docs/design/checksums.md).

A sealed value ends with four bytes: the CRC-32C of the key and the value, started from
the keyspace's seed and XORed with its mask. The seed is derived from the mask so that
the CRC of a key and its sealed value is the seed again. A single CRC call therefore
verifies any number of concatenated rows.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from functools import cache
from operator import add, itemgetter
from struct import Struct
from typing import TYPE_CHECKING, NamedTuple

import msgspec
from google_crc32c import extend

from revstore.common.gil import paced
from revstore.common.kernels import Kernel
from revstore.interfaces.backend import Pair
from revstore.interfaces.backend_tools import PutColumns
from revstore_member.state.mvcc.tables import CURRENT, META, REPLACED

if TYPE_CHECKING:
    from revstore_member.state.mvcc.writes import flush_kernel


FLUSH: Kernel[flush_kernel.Code] = Kernel("revstore_member.state.mvcc.writes", "flush")
CHECKSUM_BYTES = 4
_CHECKSUM = Struct("<I")
encode_checksum = _CHECKSUM.pack
unseal = itemgetter(slice(None, -CHECKSUM_BYTES))
"""Remove the checksum from a sealed value."""
SIZED_KEYSPACES = (CURRENT, REPLACED)
"""Together, they hold each version of each key once."""


class Tally(NamedTuple):
    """A number of rows and the sum of their checksums."""

    rows: int = 0
    checksum_sum: int = 0

    def plus(self, added: Sequence[int], removed: Sequence[int] = ()) -> Tally:
        """Return the tally after adding and removing rows with these checksums."""
        return Tally(
            self.rows + len(added) - len(removed),
            self.checksum_sum + sum(added) - sum(removed),
        )


EMPTY = Tally()


class Sealed(NamedTuple):
    """Rows as the engine stores them, and what they add to the ledger."""

    rows: PutColumns
    checksums: array[int]
    value_bytes: int


class Ledger(msgspec.Struct, frozen=True, kw_only=True):
    """The part of the META row that describes the rows of the other keyspaces."""

    sealed: bool
    """True if values end with a checksum; False if the engine has its own."""
    tallies: dict[str, Tally] = {}
    value_bytes: dict[str, int] = {}
    """The size of the values in each of ``SIZED_KEYSPACES``, without checksums.

    Empty if unknown, because a writer that does not maintain this field drops it.
    """
    parked_rows: int = 0
    """See ``rows.parked``. The other fields count these rows under REPLACED."""

    @staticmethod
    def of_empty_store(sealed: bool) -> Ledger:
        return Ledger(sealed=sealed, value_bytes=dict.fromkeys(SIZED_KEYSPACES, 0))

    @property
    def suffix_bytes(self) -> int:
        """The size of the checksum at the end of each stored value."""
        return CHECKSUM_BYTES if self.sealed else 0

    @property
    def rows_total(self) -> int:
        """The number of rows in all keyspaces, or 0 if that is not known."""
        return sum(tally.rows for tally in self.tallies.values())

    def tally(self, keyspace: str) -> Tally:
        return self.tallies.get(keyspace, EMPTY)

    def seed(self, keyspace: str) -> int:
        """Return a keyspace's seed if its rows are sealed, otherwise 0."""
        return seed_of(keyspace) if self.sealed and keyspace != META else 0

    def is_intact(self, keyspace: str, key: bytes, stored: bytes) -> bool:
        """Return whether a stored row matches its checksum."""
        if not self.sealed:
            return True
        seed = seed_of(keyspace)
        return len(stored) >= CHECKSUM_BYTES and extend(seed, key + stored) == seed

    def value(self, keyspace: str, key: bytes, stored: bytes) -> bytes:
        """Return a stored row's value, without verifying it."""
        return stored[:-CHECKSUM_BYTES] if self.sealed else stored

    def unsealed(self, keyspace: str, stored: list[Pair]) -> list[Pair]:
        """Return stored rows without their checksums, and without verifying them."""
        if not self.sealed:
            return stored
        return [(key, self.value(keyspace, key, value)) for key, value in stored]

    def stored_checksums(self, keyspace: str, stored: list[Pair]) -> Sequence[int]:
        """Return the checksums with which stored rows were tallied."""
        if not self.sealed:
            return checksums(keyspace, stored)
        decode = int.from_bytes
        return [decode(value[-CHECKSUM_BYTES:], "little") for _, value in stored]


@cache
def mask_of(keyspace: str) -> int:
    return int(extend(0, keyspace.encode()))


@cache
def seed_of(keyspace: str) -> int:
    """Return a keyspace's seed, which makes its rows invalid in any other keyspace."""
    return int(extend(0, encode_checksum(mask_of(keyspace))))


def size_of_values(pairs: Sequence[Pair]) -> int:
    return sum(map(len, map(itemgetter(1), paced(pairs))))


def checksums(keyspace: str, pairs: Sequence[Pair]) -> list[int]:
    """Compute the checksums of unsealed rows."""
    return seal(keyspace, pairs, has_suffix=False).checksums.tolist() if pairs else []


def seal(keyspace: str, pairs: Sequence[Pair], has_suffix: bool) -> Sealed:
    """Compute the checksums of unsealed rows, which end in them if ``has_suffix``.

    Kernel: ``flush_kernel.seal`` (tests/system/kernels/compare_flush.py).
    """
    rows = PutColumns.of(pairs)
    keys, values = rows.key_list, rows.value_list
    seed, mask = seed_of(keyspace), mask_of(keyspace)
    if FLUSH.code is not None:
        packed, value_bytes, survey = FLUSH.code.seal(keys, values, seed, mask)
        sums = array("I", packed)
    else:
        joined = map(add, paced(keys), values)
        sums = array("I", [extend(seed, row) ^ mask for row in joined])
        value_bytes = sum(map(len, paced(values)))
        survey = None
    stored = PutColumns(keys, values, sums if has_suffix else None, survey)
    return Sealed(stored, sums, value_bytes)
