from collections.abc import Iterable
from typing import type_check_only

from revstore.interfaces.backend import Pair

def survey(pairs: Iterable[Pair]) -> tuple[int, int, int, bool] | str: ...

@type_check_only
class Code:
    survey = staticmethod(survey)
