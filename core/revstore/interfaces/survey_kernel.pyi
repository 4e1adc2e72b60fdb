from array import array
from collections.abc import Iterable
from typing import type_check_only

from revstore.interfaces.backend import Pair

def survey(pairs: Iterable[Pair]) -> tuple[int, int, int, bool] | str: ...
def prefixed(prefix: bytes, pairs: Iterable[Pair]) -> list[Pair]: ...
def join_columns(
    prefix: bytes, keys: list[bytes], values: list[bytes], suffixes: array[int] | None
) -> list[Pair]: ...

@type_check_only
class Code:
    survey = staticmethod(survey)
    prefixed = staticmethod(prefixed)
    join_columns = staticmethod(join_columns)
