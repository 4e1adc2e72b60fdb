"""Proxies that report each write's outcome to the audit log, and then respond."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from revstore import errors
from revstore.errors import ApiError, Code
from revstore.interfaces.transport import Call, CallBatch, OnRoom

OnWrite = Callable[[str, bytes, bytes | None], None]
"""Gets the client's address, the request, and the response or None if it is unknown."""


def may_have_run(error: ApiError) -> bool:
    """Return whether a write that failed with this error may take effect anyway."""
    return error.code == Code.UNAVAILABLE and error != errors.NO_LEADER


class AuditedCall(Call):
    """A write. It is reported even if its client has given up."""

    __slots__ = ("_call", "_on_write", "_request")

    def __init__(self, call: Call, request: bytes, on_write: OnWrite) -> None:
        self._call = call
        self._request = request
        self._on_write = on_write

    def metadata(self) -> Mapping[str, str]:
        return self._call.metadata()

    def peer(self) -> str:
        return self._call.peer()

    def cancelled(self) -> bool:
        return self._call.cancelled()

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        return self._call.claim_room(size, on_room)

    def reply(self, message: bytes) -> None:
        self._on_write(self.peer(), self._request, message)
        self._call.reply(message)

    def fail(self, error: ApiError) -> None:
        if may_have_run(error):
            self._on_write(self.peer(), self._request, None)
        self._call.fail(error)


class AuditedBatch(CallBatch):
    """Writes that arrived together."""

    def __init__(
        self, calls: CallBatch, requests: Sequence[bytes], on_write: OnWrite
    ) -> None:
        self._calls = calls
        self._requests = requests
        self._on_write = on_write
        self._split: list[AuditedCall] | None = None

    def metadata(self) -> Mapping[str, str]:
        return self._calls.metadata()

    def peer(self, index: int) -> str:
        return self._calls.peer(index)

    def reply(self, messages: Sequence[bytes]) -> None:
        for index, message in enumerate(messages):
            self._on_write(self.peer(index), self._requests[index], message)
        self._calls.reply(messages)

    def split(self) -> Sequence[Call]:
        if self._split is None:
            pairs = zip(self._calls.split(), self._requests, strict=True)
            self._split = [AuditedCall(*pair, self._on_write) for pair in pairs]
        return self._split
