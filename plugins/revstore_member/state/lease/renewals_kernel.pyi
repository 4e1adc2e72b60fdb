from collections.abc import Sequence
from typing import type_check_only

def read_requests(messages: Sequence[bytes]) -> list[int] | str: ...
def write_responses(
    header: bytes, lease_ids: Sequence[int], ttls: Sequence[int]
) -> list[bytes]: ...

@type_check_only
class Code:
    read_requests = staticmethod(read_requests)
    write_responses = staticmethod(write_responses)
