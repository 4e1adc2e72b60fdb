from collections.abc import Callable, Sequence
from typing import type_check_only

from revstore.errors import ApiError
from revstore.types import ApplyResult
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc.store import Store

def apply_all(
    store: Store,
    lessor: Lessor,
    requests: Sequence[object],
    is_allowed: Callable[[object], bool] | None,
    results: list[ApplyResult | ApiError],
) -> str | None: ...

@type_check_only
class Code:
    apply_all = staticmethod(apply_all)
