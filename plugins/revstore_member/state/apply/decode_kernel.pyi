from collections.abc import Iterable
from typing import TypeAlias, type_check_only

from revstore.proto.rpc_pb2 import DeleteRangeRequest
from revstore_member.state.plans import PutPlan, TxnPlan

_Plan: TypeAlias = PutPlan | DeleteRangeRequest | TxnPlan

def decode(tag: int, message: bytes, ops_max: int) -> _Plan | str: ...
def decode_all(
    tag: int, messages: Iterable[bytes], ops_max: int
) -> tuple[list[_Plan | str], list[int]]: ...

@type_check_only
class Code:
    decode = staticmethod(decode)
    decode_all = staticmethod(decode_all)
