"""Proxies that report a call's user and outcome, before the client learns it."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from revstore.errors import ApiError
from revstore.interfaces.transport import Call, OnRoom, Stream
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.auth.store import AuthStore

Report = Callable[[AuthInfo | None, bytes | ApiError], None]
"""Gets the caller, and the response or the error."""


class ObservedCall(Call):
    """A unary call. It is reported even if its client has given up."""

    __slots__ = ("_auth", "_call", "_caller", "_report")

    def __init__(self, call: Call, auth: AuthStore, report: Report) -> None:
        self._call = call
        self._auth = auth
        self._report = report
        self._caller: AuthInfo | None = None

    def metadata(self) -> Mapping[str, str]:
        metadata = self._call.metadata()
        # Look when the service does. Earlier, this member may not know the token yet;
        # later, the change itself may have revoked it.
        self._caller = self._caller or self._auth.peek(metadata)
        return metadata

    def peer(self) -> str:
        return self._call.peer()

    def reply(self, message: bytes) -> None:
        self._report(self._caller, message)
        self._call.reply(message)

    def fail(self, error: ApiError) -> None:
        self._report(self._caller, error)
        self._call.fail(error)

    def cancelled(self) -> bool:
        return self._call.cancelled()

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        return self._call.claim_room(size, on_room)


class ObservedDownload(ObservedCall, Stream):
    """A stream. Its first message is reported, because a part has secrets too."""

    def __init__(self, stream: Stream, auth: AuthStore, report: Report) -> None:
        super().__init__(stream, auth, report)
        self._stream = stream
        self._has_sent = False

    def send(self, message: bytes) -> None:
        if not self._has_sent:
            self._has_sent = True
            self._report(self._caller, message)
        self._stream.send(message)

    def writable(self) -> bool:
        return self._stream.writable()

    def finish(self) -> None:
        self._stream.finish()
