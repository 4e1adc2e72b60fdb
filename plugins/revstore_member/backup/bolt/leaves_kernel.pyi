from typing import type_check_only

from revstore_member.backup.bolt.pages import Slice
from revstore_member.backup.bolt.reader import Leaf
from revstore_member.state.mvcc.bulk.batches import RowBatch

def encode(number: int, slices: list[Slice], flags: int) -> bytes: ...
def join(slices: list[Slice]) -> bytes: ...
def decode(leaves: list[Leaf], flags: int, floor: bytes) -> RowBatch | str: ...

@type_check_only
class Code:
    encode = staticmethod(encode)
    join = staticmethod(join)
    decode = staticmethod(decode)
