from collections.abc import Callable, Sequence
from typing import Self, TypeAlias, type_check_only

from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.history.page_values import PageLimits, Selection

_ColumnFields: TypeAlias = tuple[bytes, bytes]
_Joined: TypeAlias = tuple[
    tuple[_ColumnFields, _ColumnFields, _ColumnFields], bytes, tuple[int, int]
]

class Hints: ...

class Join:
    def __new__(
        cls, changes: RowBatch, selection: Selection, limits: PageLimits, hints: Hints
    ) -> Self: ...
    def in_trees(
        self, seeds: list[int], data: memoryview, trees: list[object]
    ) -> _Joined | str: ...
    def in_view(
        self,
        get_many: Sequence[Callable[[list[bytes]], list[bytes | None]]],
        next_indexed: Callable[[bytes, int], int],
    ) -> _Joined | str: ...

@type_check_only
class Code:
    Hints: type[Hints]
    Join: type[Join]
