from collections.abc import Iterator
from typing import Self, type_check_only

from revstore_member.state.mvcc.bulk.batches import RowBatch

class Sort:
    def __new__(
        cls, batches: list[RowBatch], rows_max: int, bytes_max: int
    ) -> Self: ...
    def next_batch(self) -> RowBatch | None: ...

class Merge:
    def __new__(
        cls, runs: list[Iterator[RowBatch]], rows_max: int, bytes_max: int
    ) -> Self: ...
    def next_batch(self) -> RowBatch | None: ...

@type_check_only
class Code:
    Sort: type[Sort]
    Merge: type[Merge]
