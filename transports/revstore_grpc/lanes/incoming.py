"""The reading end of a stream between members; each stream is a separate call.

Frames are always read, so HTTP/2 flow control never blocks the call. Responses have two
slots instead of a queue: credit is summed up, and there is one final response.
"""

from __future__ import annotations

from collections.abc import Callable

from revstore_grpc.lanes.limits import PEER_CHUNK_COST_BYTES
from revstore_grpc.lanes.wire import Accepted, Credit, ProtocolError, Refused, encode
from revstore_net.peers.streams import StreamReader


class LaneIncomingStream(StreamReader):
    """The reading end; transports pass in the frames and send its responses."""

    chunk_cost = PEER_CHUNK_COST_BYTES
    protocol_error = ProtocolError

    def __init__(
        self, sender: int, meta: bytes, window: int, answer: Callable[[], None]
    ) -> None:
        super().__init__(sender, meta, window)
        self._on_answer = answer
        self._credit = window
        """Credit that was not sent yet."""
        self._verdict: bytes | None = None

    def next_answer(self) -> bytes | None:
        """Return the next frame for the writer, if there is one."""
        if self._verdict is not None:
            verdict, self._verdict = self._verdict, None
            return verdict
        if self._credit and not self._over:
            credit, self._credit = self._credit, 0
            return encode(Credit(credit))
        return None

    # Implements ``StreamReader``.

    def _send_credit(self, credit: int) -> None:
        self._credit += credit
        self._on_answer()

    def _send_accepted(self, answer: bytes) -> None:
        self._set_response(encode(Accepted(answer)))

    def _send_refused(self, reason: str) -> None:
        self._set_response(encode(Refused(reason)))

    def _set_response(self, verdict: bytes) -> None:
        self._verdict = verdict
        self._on_answer()
