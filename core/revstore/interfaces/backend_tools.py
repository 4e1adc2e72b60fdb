"""Optional helpers for backend and WAL authors.

- ``check_batch`` validates a batch up front, so that a rejected batch has no effect.
- ``guard_forks`` disables a backend in a forked child (B-13) without checking the PID
  on every read. ``make_immortal`` stops the child from destroying the parent's objects.
- ``paced`` iterates over a batch's rows, pausing so that requests can get the GIL.
- ``prefixed`` puts a prefix before the keys of a chunk of puts.
- ``survey`` measures a batch's puts, and tells whether they are sorted.
- ``DirectoryLock`` gives one owner exclusive access to a directory (B-10, W-11).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from operator import add
from struct import Struct
from typing import TYPE_CHECKING, NamedTuple, overload

from revstore.common.directory_lock import DirectoryLock
from revstore.common.fork import guard_forks, make_immortal
from revstore.common.gil import CHUNK_ITEMS, paced
from revstore.common.kernels import Kernel
from revstore.errors import UsageError
from revstore.interfaces.backend import (
    KEY_BYTES_MAX,
    VALUE_BYTES_MAX,
    BackendCapabilities,
    Durability,
    KeyspaceBatch,
    Pair,
    WriteBatch,
)

if TYPE_CHECKING:
    from array import array

    from revstore.interfaces import survey_kernel


__all__ = [
    "FORKED",
    "KEY_BYTES_MAX",
    "DirectoryLock",
    "Survey",
    "check_batch",
    "guard_forks",
    "make_immortal",
    "paced",
    "prefixed",
    "survey",
]

FORKED = (
    "this backend was opened before a fork and cannot be used in the child; "
    "open it after forking"
)
"""The error message for B-13."""

_SURVEY: Kernel[survey_kernel.Code] = Kernel("revstore.interfaces", "survey")
_SUFFIX = Struct("<I")


class Survey(NamedTuple):
    """The sizes and order of a list of pairs."""

    key_bytes_max: int
    value_bytes_max: int
    size_bytes: int
    """The sum of all keys and values."""
    is_ascending: bool
    """True if the keys are sorted and unique, and none is empty."""


class PutColumns(Sequence[Pair]):
    """Puts as parallel lists, which become pairs only when they are read.

    A flush has tens of thousands. Each chunk's pairs are built just before the engine
    copies them, while they are in the processor's cache. The lists must not change.
    """

    # ``dict`` would take an object with the attribute ``keys`` for a mapping.
    __slots__ = ("_survey", "key_list", "suffixes", "value_list")

    def __init__(
        self,
        keys: list[bytes],
        values: list[bytes],
        suffixes: array[int] | None = None,
        known: Survey | None = None,
    ) -> None:
        """``known`` is the survey of the keys and values, if the caller has it."""
        self.key_list = keys
        self.value_list = values
        self.suffixes = suffixes
        """Numbers that follow the values, as four bytes each, lowest first."""
        self._survey = known

    @classmethod
    def of(cls, pairs: Sequence[Pair]) -> PutColumns:
        """Return the columns of any puts, without suffixes."""
        if type(pairs) is PutColumns and pairs.suffixes is None:
            return pairs
        keys = [key for key, _ in paced(pairs)]
        return cls(keys, [value for _, value in paced(pairs)])

    def __len__(self) -> int:
        return len(self.key_list)

    @overload
    def __getitem__(self, index: int) -> Pair: ...
    @overload
    def __getitem__(self, index: slice) -> PutColumns: ...
    def __getitem__(self, index: int | slice) -> Pair | PutColumns:
        suffixes = self.suffixes
        if isinstance(index, slice):
            part = None if suffixes is None else suffixes[index]
            return PutColumns(self.key_list[index], self.value_list[index], part)
        suffix = b"" if suffixes is None else _SUFFIX.pack(suffixes[index])
        return self.key_list[index], self.value_list[index] + suffix

    def __iter__(self) -> Iterator[Pair]:
        return paced(self) if len(self) > CHUNK_ITEMS else iter(self.pairs(b""))

    def pairs(self, prefix: bytes) -> list[Pair]:
        """Return the puts, with a prefix before each key.

        Kernel: ``survey_kernel.join_columns`` (tests/system/kernels/compare_flush.py).
        """
        if _SURVEY.code is not None:
            join = _SURVEY.code.join_columns
            return join(prefix, self.key_list, self.value_list, self.suffixes)
        keys = [prefix + key for key in self.key_list] if prefix else self.key_list
        values: Iterable[bytes] = self.value_list
        if self.suffixes is not None:
            values = map(add, values, map(_SUFFIX.pack, self.suffixes))
        return list(zip(keys, values, strict=True))

    def survey(self) -> Survey:
        """Measure the puts, with their suffixes. Only the first call visits them."""
        if self._survey is None:
            self._survey = _measure(
                zip(paced(self.key_list), self.value_list, strict=True)
            )
        if not self.suffixes:
            return self._survey
        key_bytes_max, value_bytes_max, size_bytes, is_ascending = self._survey
        size_bytes += _SUFFIX.size * len(self.key_list)
        value_bytes_max += _SUFFIX.size
        return Survey(key_bytes_max, value_bytes_max, size_bytes, is_ascending)


class ColumnBatch(KeyspaceBatch):
    """A batch whose puts stay in columns until ``puts`` is first used.

    From then on only that list counts, because a wrapper may change or replace it.
    """

    __slots__ = ("_puts",)

    def __init__(self, columns: PutColumns | None = None) -> None:
        super().__init__()
        self._puts: PutColumns | list[Pair] = columns or []

    @property
    def puts(self) -> list[Pair]:
        if isinstance(self._puts, PutColumns):
            self._puts = list(paced(self._puts))
        return self._puts

    @puts.setter
    def puts(self, pairs: list[Pair]) -> None:
        self._puts = pairs

    def read_puts(self) -> Sequence[Pair]:
        """See ``KeyspaceBatch.read_puts``."""
        return self._puts


def prefixed(prefix: bytes, pairs: Sequence[Pair]) -> list[Pair]:
    """Return the pairs with a prefix before each key. This does not pause.

    Kernel: ``survey_kernel.prefixed`` (tests/system/kernels/compare_flush.py).
    """
    if type(pairs) is PutColumns:
        return pairs.pairs(prefix)
    if _SURVEY.code is not None:
        return _SURVEY.code.prefixed(prefix, pairs)
    return [(prefix + key, value) for key, value in pairs]


def survey(pairs: Sequence[Pair]) -> Survey:
    """Measure pairs in one pass, pausing as ``paced`` does.

    Kernel: ``survey_kernel.survey`` (tests/system/kernels/compare_flush.py).
    """
    if type(pairs) is PutColumns:
        return pairs.survey()
    if _SURVEY.code is not None:
        found = _SURVEY.code.survey(paced(pairs))
        if not isinstance(found, str):
            return Survey._make(found)
    return _measure(paced(pairs))


def _measure(pairs: Iterable[Pair]) -> Survey:
    key_bytes_max = value_bytes_max = size_bytes = 0
    is_ascending, previous = True, b""
    for key, value in pairs:
        key_bytes, value_bytes = len(key), len(value)
        if key_bytes > key_bytes_max:
            key_bytes_max = key_bytes
        if value_bytes > value_bytes_max:
            value_bytes_max = value_bytes
        size_bytes += key_bytes + value_bytes
        is_ascending, previous = is_ascending and previous < key, key
    return Survey(key_bytes_max, value_bytes_max, size_bytes, is_ascending)


def check_batch(
    batch: WriteBatch,
    durability: Durability,
    keyspaces: Collection[str],
    capabilities: BackendCapabilities,
) -> None:
    """Reject a batch that the contract does not allow.

    Raises:
        UsageError: unknown keyspace, key or value over the limit, or a level above
            ``capabilities.durability_max``.
    """
    if durability > capabilities.durability_max:
        raise UsageError(
            f"this backend supports {capabilities.durability_max.name} at most, not "
            f"{durability.name}"
        )
    for name, changes in batch.keyspaces.items():
        if name not in keyspaces:
            raise UsageError(f"keyspace {name!r} was not declared at open time")
        key_bytes, value_bytes, *_ = survey(changes.read_puts())
        if key_bytes > KEY_BYTES_MAX:
            raise UsageError(_too_long("key", key_bytes, KEY_BYTES_MAX))
        if value_bytes > VALUE_BYTES_MAX:
            raise UsageError(_too_long("value", value_bytes, VALUE_BYTES_MAX))
        key_bytes = max(map(len, paced(changes.deletes)), default=0)
        if key_bytes > KEY_BYTES_MAX:
            raise UsageError(_too_long("key", key_bytes, KEY_BYTES_MAX))


def _too_long(kind: str, size: int, limit: int) -> str:
    return f"a {kind} of {size} bytes is over the limit of {limit}"
