from collections.abc import Iterable
from typing import type_check_only

from revstore.interfaces.backend import Pair
from revstore.types import Event

def seal(
    pairs: Iterable[Pair], seed: int, mask: int, has_suffix: bool
) -> tuple[list[int], list[Pair]]: ...
def split_sorted(
    pairs: Iterable[tuple[bytes, bytes | None]],
) -> tuple[list[Pair], list[bytes]]: ...
def history(
    events: list[Event], preds: list[bytes], indexed: list[int]
) -> tuple[list[Pair], list[Pair], list[Event]]: ...
def add_to_filter(
    bits: bytearray, keys: Iterable[bytes], masks: tuple[int, ...]
) -> None: ...

@type_check_only
class Code:
    seal = staticmethod(seal)
    split_sorted = staticmethod(split_sorted)
    history = staticmethod(history)
    add_to_filter = staticmethod(add_to_filter)
