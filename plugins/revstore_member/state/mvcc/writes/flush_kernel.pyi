from collections.abc import Iterable, Mapping
from typing import type_check_only

from revstore.interfaces.backend_tools import PutColumns, Survey
from revstore.types import Event

_Rows = dict[bytes, bytes | None]

def seal(
    keys: list[bytes], values: list[bytes], seed: int, mask: int
) -> tuple[bytes, int, Survey]: ...
def split_sorted(
    rows: Mapping[bytes, bytes | None],
) -> tuple[PutColumns, list[bytes]]: ...
def split_known(
    keys: Iterable[bytes], known: Mapping[bytes, bytes | None]
) -> tuple[list[bytes], list[bytes], list[bytes]]: ...
def history(
    events: list[Event], preds: list[bytes], indexed: list[int]
) -> tuple[PutColumns, PutColumns, _Rows, _Rows, int]: ...
def add_to_filter(
    bits: bytearray, keys: Iterable[bytes], masks: tuple[int, ...]
) -> None: ...

@type_check_only
class Code:
    seal = staticmethod(seal)
    split_sorted = staticmethod(split_sorted)
    split_known = staticmethod(split_known)
    history = staticmethod(history)
    add_to_filter = staticmethod(add_to_filter)
