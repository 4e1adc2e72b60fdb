from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Self, TypeAlias, type_check_only

from revstore.interfaces.backend import Pair

_Merged: TypeAlias = tuple[list[bytes], bytes | None, int]

class Merge:
    def __new__(
        cls,
        overlays: Iterable[tuple[list[bytes], object]],
        lo: bytes,
        revision: int | None,
        limit: int,
        bytes_max: int,
        keys_only: bool,
    ) -> Self: ...
    def lent(
        self,
        seed: int,
        starts: list[bytes],
        hi: bytes | None,
        limit: int,
        data: memoryview,
        runs: list[bytes],
    ) -> _Merged | str: ...
    def framed(
        self,
        seed: int,
        starts: list[bytes],
        hi: bytes | None,
        limit: int,
        data: memoryview,
        runs: list[bytes],
    ) -> tuple[bytes, int, bytes, bytes | None] | str: ...
    def scanned(
        self, chunks: Iterator[list[Pair]], hi: bytes | None
    ) -> _Merged | str: ...

def count_delta(
    keys: list[bytes],
    changes: dict[bytes, Any],
    fresh: set[bytes],
    revision: int | None,
) -> int: ...
def pair_bytes(rows: list[bytes]) -> int | str: ...
def strip_values(rows: list[bytes]) -> list[bytes] | str: ...
def first_changes_after(
    row_keys: list[bytes], revision: int
) -> dict[bytes, int] | str: ...
def replaced_keys(walks: dict[bytes, int]) -> list[bytes]: ...
def sift(
    keys: list[bytes],
    rows: Sequence[bytes | None],
    revision: int,
    ends_at_creation: bool,
) -> tuple[list[Pair], dict[bytes, int], int] | str: ...
def created_and_deleted(pairs: list[Pair]) -> tuple[list[bytes], list[bytes]] | str: ...
def frame(tag: int, messages: list[bytes], head: bytes, tail: bytes) -> bytes: ...

@type_check_only
class Code:
    Merge: type[Merge]
    count_delta = staticmethod(count_delta)
    pair_bytes = staticmethod(pair_bytes)
    strip_values = staticmethod(strip_values)
    first_changes_after = staticmethod(first_changes_after)
    replaced_keys = staticmethod(replaced_keys)
    sift = staticmethod(sift)
    created_and_deleted = staticmethod(created_and_deleted)
    frame = staticmethod(frame)
