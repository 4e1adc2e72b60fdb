from typing import Self, type_check_only

from revstore.interfaces.backend import Pair

class Tree:
    def __new__(
        cls,
        layout: dict[str, int],
        file_bytes: int,
        root: int,
        depth: int,
        padding: bytes,
        transaction: int,
    ) -> Self: ...
    @property
    def capsule(self) -> object: ...
    def locate(
        self, data: memoryview, starts: list[bytes], hi: bytes | None, limit: int
    ) -> list[bytes] | str: ...
    def count(self, data: memoryview, lo: bytes, hi: bytes | None) -> int | str: ...

def check_freed(
    layout: dict[str, int], data: memoryview, pages: int, freed: bytes
) -> str | None: ...
def unpad_rows(padding: bytes, rows: list[Pair]) -> list[Pair]: ...

@type_check_only
class Code:
    Tree: type[Tree]
    check_freed = staticmethod(check_freed)
    unpad_rows = staticmethod(unpad_rows)
