from typing import TypeAlias, type_check_only

from revstore_member.state.mvcc.bulk.batches import RowBatch

_Slice: TypeAlias = tuple[RowBatch, int, int]
_Leaf: TypeAlias = tuple[int, bytes]

def encode(number: int, slices: list[_Slice], flags: int) -> bytes: ...
def join(slices: list[_Slice]) -> bytes: ...
def decode(leaves: list[_Leaf], flags: int, floor: bytes) -> RowBatch | str: ...

@type_check_only
class Code:
    encode = staticmethod(encode)
    join = staticmethod(join)
    decode = staticmethod(decode)
