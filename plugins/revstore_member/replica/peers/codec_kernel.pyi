from collections.abc import Iterable
from typing import type_check_only

from revstore.interfaces.consensus import Message, MessageType
from revstore.types import Entry

def encode_message(message: Message, entries: bytes) -> bytes | str: ...
def encode_entries(entries: Iterable[Entry]) -> bytes | str: ...
def decode_message(payload: bytes, kinds: dict[int, MessageType]) -> Message | str: ...

@type_check_only
class Code:
    encode_message = staticmethod(encode_message)
    encode_entries = staticmethod(encode_entries)
    decode_message = staticmethod(decode_message)
