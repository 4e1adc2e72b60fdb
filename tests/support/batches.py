"""A ``CallBatch`` for tests that call the service table directly."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from revstore.api.inprocess import DirectCall
from revstore.interfaces.transport import CallBatch, Method


class DirectBatch(CallBatch):
    def __init__(self, count: int, metadata: Mapping[str, str] = {}) -> None:
        self.calls = [DirectCall(metadata) for _ in range(count)]

    def metadata(self) -> Mapping[str, str]:
        return self.calls[0].metadata()

    def reply(self, messages: Sequence[bytes]) -> None:
        for call, message in zip(self.calls, messages, strict=True):
            call.reply(message)

    def split(self) -> list[DirectCall]:
        return self.calls

    def serve(
        self, method: Method, messages: Sequence[bytes], *, try_batch: bool
    ) -> bool:
        """Serve the calls as a transport would; return True if they stayed a batch."""
        assert method.batch is not None
        assert method.unary is not None
        if try_batch and method.batch(self, messages):
            return True
        for call, message in zip(self.calls, messages, strict=True):
            method.unary(call, message)
        return False
