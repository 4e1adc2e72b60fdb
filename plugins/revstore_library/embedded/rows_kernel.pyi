from collections.abc import Sequence
from typing import type_check_only

from revstore_library.store.values import KeyValue

def decode_pairs(rows: Sequence[bytes]) -> list[KeyValue] | str: ...
def decode_pair(row: bytes) -> KeyValue | str: ...

@type_check_only
class Code:
    decode_pairs = staticmethod(decode_pairs)
    decode_pair = staticmethod(decode_pair)
