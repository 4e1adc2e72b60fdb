from collections.abc import Iterable
from typing import type_check_only

from revstore.interfaces.backend import Pair

def take_rows(
    rows: Iterable[Pair],
    bound: bytes | None,
    reverse: bool,
    limit: int,
    prefix_bytes: int,
    key_bytes_max: int,
    room: int,
) -> tuple[list[Pair], bool] | None: ...
def take_keys(
    keys: Iterable[bytes], hi: bytes | None, prefix_bytes: int, key_bytes_max: int
) -> list[bytes] | None: ...

@type_check_only
class Code:
    take_rows = staticmethod(take_rows)
    take_keys = staticmethod(take_keys)
