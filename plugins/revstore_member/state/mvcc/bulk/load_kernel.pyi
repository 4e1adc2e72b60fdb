from typing import type_check_only

from revstore.interfaces.backend import Pair
from revstore_member.state.mvcc.bulk.batches import Column, RowBatch

def examine(
    rows: RowBatch, floor: bytes, seed: int, mask: int
) -> tuple[bytes, int, int, int] | str: ...
def stored_pairs(rows: RowBatch, prefix: bytes, suffixes: bytes) -> list[Pair]: ...
def sort_keys(rows: RowBatch, last_row_key: bytes) -> Column | str: ...
def derive(
    rows: RowBatch, live_row: bytes | None, following: bytes
) -> tuple[dict[str, RowBatch], bytes | None] | str: ...

@type_check_only
class Code:
    examine = staticmethod(examine)
    stored_pairs = staticmethod(stored_pairs)
    sort_keys = staticmethod(sort_keys)
    derive = staticmethod(derive)
