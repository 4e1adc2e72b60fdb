from collections.abc import Iterable
from typing import TypeAlias, type_check_only

from revstore.types import Entry

_Encoded: TypeAlias = tuple[
    memoryview, int, int, list[tuple[int, int, int]], list[tuple[int, int]]
]

def encode_record(kind: int, crc: int, data: bytes) -> bytes: ...
def encode_entries(
    entries: Iterable[Entry], crc: int, sample_bytes: int
) -> _Encoded | str: ...

@type_check_only
class Code:
    encode_record = staticmethod(encode_record)
    encode_entries = staticmethod(encode_entries)
