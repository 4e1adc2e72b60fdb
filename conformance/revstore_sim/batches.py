"""Serves calls that arrive together in one batch, as the gRPC transport does."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from revstore.interfaces.transport import CallBatch, Method
from revstore_member.api.inprocess import DirectCall


class DirectBatch(CallBatch):
    """A batch of in-process calls."""

    def __init__(self, calls: list[DirectCall]) -> None:
        self.calls = calls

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
        """Serve the calls; return True if the method accepted them as a batch."""
        if try_batch and method.batch is not None and method.batch(self, messages):
            return True
        assert method.unary is not None
        for call, message in zip(self.calls, messages, strict=True):
            method.unary(call, message)
        return False
