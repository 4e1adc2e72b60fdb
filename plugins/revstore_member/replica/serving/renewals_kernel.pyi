from collections.abc import Sequence
from typing import type_check_only

def read_renewals(messages: Sequence[bytes]) -> list[int] | str: ...
def encode_renewals(
    header: bytes, lease_ids: Sequence[int], ttls: Sequence[int]
) -> list[bytes]: ...

@type_check_only
class Code:
    read_renewals = staticmethod(read_renewals)
    encode_renewals = staticmethod(encode_renewals)
