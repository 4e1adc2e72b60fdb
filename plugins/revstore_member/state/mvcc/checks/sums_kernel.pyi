from typing import Self, type_check_only

from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.history.page_values import HashRule
from revstore_member.state.mvcc.rows.changes import Position

class RowSums:
    crc: int
    has_live_row: bool
    unused_rows: int
    def __new__(cls, rows_max: int, crc: int, rule: HashRule, flushed: int) -> Self: ...
    def add_rows(self, batch: RowBatch, is_replaced: bool) -> str | None: ...
    def add_changes(
        self, batch: RowBatch, start: Position, stop: Position
    ) -> str | None: ...

@type_check_only
class Code:
    RowSums: type[RowSums]
