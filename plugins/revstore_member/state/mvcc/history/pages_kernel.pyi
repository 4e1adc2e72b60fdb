from typing import type_check_only

from revstore.types import Event
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.history.page_values import (
    HashRule,
    LogPage,
    RunningHash,
)

def events(page: LogPage) -> list[Event]: ...
def hash_page(
    running: RunningHash, page: LogPage, rule: HashRule
) -> tuple[int, bool]: ...
def obsolete_keys(
    changes: RowBatch, finished: int, goal: int
) -> list[list[bytes]] | str: ...

@type_check_only
class Code:
    events = staticmethod(events)
    hash_page = staticmethod(hash_page)
    obsolete_keys = staticmethod(obsolete_keys)
