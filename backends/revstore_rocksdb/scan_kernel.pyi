from typing import Any, type_check_only

from revstore.interfaces.backend import Pair

def read_pairs(
    cursor: Any, stop: bytes, rows_max: int, bytes_left: int
) -> tuple[list[Pair], bytes | None]: ...

@type_check_only
class Code:
    read_pairs = staticmethod(read_pairs)
