from typing import final, type_check_only

@final
class Bell:
    def ring(self) -> None: ...
    def poll(self, timeout_s: float) -> None: ...

@type_check_only
class Code:
    Bell = Bell
