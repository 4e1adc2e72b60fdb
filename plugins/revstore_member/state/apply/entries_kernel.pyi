from collections.abc import Iterable
from typing import type_check_only

from revstore.types import Entry

def wrap_all(
    field: bytes, payloads: Iterable[bytes], request_id: int, user: bytes
) -> list[bytes]: ...
def decode_run(
    entries: Iterable[Entry], ops_wanted: int, bytes_max: int
) -> tuple[list[int], list[object], int, str, int] | str: ...
def unwrap(entry: bytes) -> tuple[int, bytes, int, str, int] | str: ...

@type_check_only
class Code:
    wrap_all = staticmethod(wrap_all)
    decode_run = staticmethod(decode_run)
    unwrap = staticmethod(unwrap)
