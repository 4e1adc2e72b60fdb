from collections.abc import Sequence
from typing import type_check_only

from revstore_http2.sender import Sender
from revstore_http2.server import ServerConnection
from revstore_http2.stream import Stream
from revstore_http2.streams import Streams

def read_calls(connection: ServerConnection, data: bytes, position: int) -> int: ...
def write_messages(
    sender: Sender, stream: Stream | None, messages: Sequence[bytes], head: bytes
) -> str | None: ...
def write_end(table: Streams, stream_id: int, trailers: bytes) -> str | None: ...
def write_replies(
    table: Streams,
    stream_ids: Sequence[int],
    messages: Sequence[bytes],
    head: bytes,
    trailers: bytes,
) -> int: ...

@type_check_only
class Code:
    read_calls = staticmethod(read_calls)
    write_messages = staticmethod(write_messages)
    write_end = staticmethod(write_end)
    write_replies = staticmethod(write_replies)
