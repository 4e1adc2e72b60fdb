from collections.abc import Sequence
from typing import Protocol, TypeAlias, type_check_only

from revstore.interfaces.backend import Pair

_ColumnFields: TypeAlias = tuple[bytes, bytes]

# ``batches`` builds its classes on this kernel, which reads only these fields of them.
class _Column(Protocol):
    @property
    def offsets(self) -> bytes: ...
    @property
    def data(self) -> bytes: ...

class _RowBatch(Protocol):
    @property
    def keys(self) -> _Column: ...
    @property
    def values(self) -> _Column: ...

def split(
    pairs: list[Pair], seed: int, lo: bytes, hi: bytes | None
) -> tuple[list[bytes], list[bytes]] | str: ...
def check_order(pairs: list[Pair], lo: bytes, hi: bytes | None) -> str | None: ...
def scan(
    bytes_max: int,
    seed: int,
    starts: list[bytes],
    hi: bytes | None,
    limit: int,
    data: memoryview,
    runs: list[bytes],
) -> tuple[list[bytes], list[bytes], bytes | None, int] | str: ...
def count(
    seed: int,
    starts: list[bytes],
    hi: bytes | None,
    limit: int,
    data: memoryview,
    runs: list[bytes],
) -> tuple[int, bytes | None] | str: ...
def look_up(
    seed: int,
    keys: list[bytes],
    hi: bytes | None,
    limit: int,
    data: memoryview,
    runs: list[bytes],
) -> tuple[list[bytes | None], list[bytes]] | str: ...
def read_batch(
    lo: bytes,
    hi: bytes | None,
    rows: int,
    bytes_max: int,
    seeds: list[int],
    data: memoryview,
    trees: list[object],
) -> tuple[_ColumnFields, _ColumnFields] | str: ...
def find_checksums(
    column: _Column, seeds: list[int], data: memoryview, trees: list[object]
) -> bytes | str: ...
def pack(items: Sequence[bytes]) -> _ColumnFields: ...
def total_size(items: Sequence[bytes]) -> int: ...
def sum_checksums(batch: _RowBatch, seed: int, mask: int) -> int: ...
def extend_crc(batch: _RowBatch, crc: int) -> int: ...

@type_check_only
class Code:
    split = staticmethod(split)
    check_order = staticmethod(check_order)
    scan = staticmethod(scan)
    count = staticmethod(count)
    look_up = staticmethod(look_up)
    read_batch = staticmethod(read_batch)
    find_checksums = staticmethod(find_checksums)
    pack = staticmethod(pack)
    total_size = staticmethod(total_size)
    sum_checksums = staticmethod(sum_checksums)
    extend_crc = staticmethod(extend_crc)
