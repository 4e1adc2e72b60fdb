from typing import type_check_only

from revstore.types import Event

def event_fields(events: list[Event], previous: list[bytes | None]) -> list[bytes]: ...

@type_check_only
class Code:
    event_fields = staticmethod(event_fields)
