from collections.abc import Iterable
from typing import type_check_only

from revstore.types import ApplyResult

def responses(
    ids: bytes, term: bytes, results: Iterable[ApplyResult], current_revision: int
) -> list[bytes]: ...

@type_check_only
class Code:
    responses = staticmethod(responses)
