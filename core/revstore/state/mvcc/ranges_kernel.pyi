from collections.abc import Iterable, Iterator
from typing import Any, Self, TypeAlias, type_check_only

from revstore.interfaces.backend import Pair
from revstore.state.mvcc.history import Search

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
    def scanned(
        self, chunks: Iterator[list[Pair]], hi: bytes | None
    ) -> _Merged | str: ...

def count_delta(
    keys: list[bytes],
    changes: dict[bytes, Any],
    fresh: set[bytes],
    revision: int | None,
) -> int: ...
def strip_values(rows: list[bytes]) -> list[bytes] | str: ...
def split_by_revision(
    pairs: list[Pair], revision: int
) -> tuple[list[Pair], list[Search]] | str: ...
def created_and_deleted(pairs: list[Pair]) -> tuple[list[bytes], list[bytes]] | str: ...
def frame(tag: int, messages: list[bytes], head: bytes, tail: bytes) -> bytes: ...

@type_check_only
class Code:
    Merge: type[Merge]
    count_delta = staticmethod(count_delta)
    strip_values = staticmethod(strip_values)
    split_by_revision = staticmethod(split_by_revision)
    created_and_deleted = staticmethod(created_and_deleted)
    frame = staticmethod(frame)
