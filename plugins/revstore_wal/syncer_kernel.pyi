from typing import type_check_only

class Syncer:
    writes_on_wake: bool
    def post(
        self, handle: int, data: bytes, offset: int, witness_handle: int, witness: bytes
    ) -> None: ...
    def finish(self) -> float: ...
    def wake(self) -> None: ...
    def wait(self) -> None: ...

@type_check_only
class Code:
    Syncer: type[Syncer]
