"""Remote procedure calls between members.

Calls share the lossy transport that carries Raft messages, and are told apart by their
leading zero byte. After that come the kind (1 byte), the call ID (8 bytes), and a part
that depends on the kind:

- REQUEST: name length (1 byte), name (ASCII), body
- RESPONSE: body
- ERROR: gRPC code (4 bytes), message (UTF-8)

Integers are big-endian. Invariants:

1. Every call gets exactly one result: a response, a remote error, or a local error such
   as ``NOT_SENT`` or TIMEOUT.
2. Only the callee can respond, and only once. Call IDs start at a random value, so a
   late response from before a restart matches nothing.
3. Invalid payloads never raise. They get an error response, or are logged and dropped.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from functools import partial
from struct import Struct
from typing import NamedTuple

from revstore import errors
from revstore.common import logs
from revstore.errors import ApiError, InvariantViolation, StorageError
from revstore.interfaces.ports import Clock
from revstore_member.state.requests import OnResponse

LOG = logs.get(__name__)

OUTGOING_CALLS_MAX = 8_192
INCOMING_CALLS_MAX = 4_096
"""Limit on concurrent calls per peer."""
FIRST_BYTE = 0

NOT_SENT = ApiError(errors.Code.UNAVAILABLE, "revstore: the member cannot be reached")
"""The request was rejected before it reached a handler."""

CallHandler = Callable[[int, bytes, OnResponse], None]
"""Called with the caller's member ID, the body and a response callback."""
Send = Callable[[int, bytes], bool]
"""Hands a payload to the transport; returns False if it was rejected."""
SendRequest = Callable[[int, str, bytes, OnResponse], bool]
"""See ``Links.send_request``."""

DIGEST = "Digest"
"""The call that asks for a member's digest at a log index. A feature serves it, but
etcd's peer protocol has to know its name."""
DIGEST_TIMEOUT_S = 10.0

_HEADER = Struct(">BBQ")
_CODE = Struct(">I")
_ID_MASK = (1 << 64) - 1
_CODES = frozenset(errors.Code) - {errors.Code.OK}


def decode_error(code: int, text: str) -> ApiError:
    """Build an error received from a peer, mapping invalid codes to UNKNOWN."""
    return ApiError(code if code in _CODES else errors.Code.UNKNOWN, text)


class Kind(IntEnum):
    """Payload type."""

    REQUEST = 1
    RESPONSE = 2
    ERROR = 3


class _Call(NamedTuple):
    member: int
    deadline: float
    on_response: OnResponse


class PeerCalls:
    """A member's outgoing and incoming calls. Not thread-safe."""

    def __init__(
        self,
        clock: Clock,
        send: Send,
        seed: int,
        *,
        send_request: SendRequest = lambda *call: False,
        admits: Callable[[int], bool] = lambda sender: True,
        on_storage_error: Callable[[StorageError], None] = lambda error: None,
    ) -> None:
        """``seed`` must be unique across restarts (invariant 2).

        ``admits`` returns whether to serve a sender's requests. ``on_storage_error`` is
        called if a handler or a response callback raises one.
        """
        self._send_request = send_request
        self._admits = admits
        self._on_storage_error = on_storage_error
        self._clock = clock
        self._send = send
        self._last_id = seed & _ID_MASK
        self._calls: dict[int, _Call] = {}
        self._handlers: dict[str, CallHandler] = {}
        self._public: set[str] = set()
        self._incoming: dict[int, set[int]] = {}
        self._final_error: ApiError | None = None

    def __len__(self) -> int:
        return len(self._calls)

    def serve(
        self, name: str, handler: CallHandler, *, is_public: bool = False
    ) -> None:
        """Register a handler under a unique name of up to 255 ASCII characters.

        A public call reveals and changes no data, so ``admits`` does not apply to it.
        """
        if name in self._handlers or not name.isascii() or not 0 < len(name) < 256:
            raise InvariantViolation(f"invalid or duplicate call name {name!r}")
        self._handlers[name] = handler
        if is_public:
            self._public.add(name)

    # ----- calling

    def call(
        self, member: int, name: str, body: bytes, timeout_s: float, done: OnResponse
    ) -> int:
        """Call a peer and return the call ID. ``done`` may be called inline."""
        self._last_id = call_id = (self._last_id + 1) & _ID_MASK
        if self._final_error is not None or len(self._calls) >= OUTGOING_CALLS_MAX:
            done(self._final_error or errors.TOO_MANY_REQUESTS)
            return call_id
        self._calls[call_id] = _Call(member, self._clock.now() + timeout_s, done)
        if self._send_request(member, name, body, partial(self.complete, call_id)):
            return call_id
        header = _HEADER.pack(FIRST_BYTE, Kind.REQUEST, call_id) + bytes((len(name),))
        if not self._send(member, header + name.encode("ascii") + body):
            self.complete(call_id, NOT_SENT)
        return call_id

    def complete(self, call_id: int, response: bytes | ApiError) -> None:
        """Deliver a call's result, unless it already has one."""
        if call := self._calls.pop(call_id, None):
            call.on_response(response)

    def expire(self, now: float) -> None:
        """Fail calls that have timed out."""
        for call_id, call in list(self._calls.items()):
            if call.deadline <= now:
                self.complete(call_id, errors.TIMEOUT)

    def fail_all(self, error: ApiError) -> None:
        """Fail all pending and future calls."""
        self._final_error = error
        for call_id in list(self._calls):
            self.complete(call_id, error)

    # ----- receiving

    def serve_local(self, name: str, body: bytes, respond: OnResponse) -> None:
        """Run the handler for a request that arrived over another protocol."""
        self._handlers[name](0, body, respond)

    def receive(self, sender: int, payload: bytes) -> None:
        """Handle a payload from a peer. Never raises (invariant 3)."""
        if len(payload) >= _HEADER.size and payload[0] == FIRST_BYTE:
            _, kind, call_id = _HEADER.unpack_from(payload)
        else:
            kind = call_id = 0
        data = payload[_HEADER.size :]
        if kind == Kind.REQUEST and data and 0 < data[0] < len(data):
            name = data[1 : 1 + data[0]].decode("ascii", errors="replace")
            self._on_request(sender, call_id, name, data[1 + data[0] :])
        elif kind == Kind.RESPONSE:
            self._on_response(sender, call_id, data)
        elif kind == Kind.ERROR and len(data) >= _CODE.size:
            (code,) = _CODE.unpack_from(data)
            message = data[_CODE.size :].decode(errors="replace")
            self._on_response(sender, call_id, decode_error(code, message))
        else:
            LOG.warn("ignored a malformed peer call", sender=f"{sender:x}", kind=kind)

    def _on_response(self, sender: int, call_id: int, result: bytes | ApiError) -> None:
        call = self._calls.get(call_id)
        if call is None or call.member != sender:
            LOG.debug("unexpected response", sender=f"{sender:x}")
            return
        try:
            self.complete(call_id, result)
        except StorageError as exc:
            self._on_storage_error(exc)
        except Exception:
            LOG.exception("completion callback raised", sender=f"{sender:x}")

    def _on_request(self, sender: int, call_id: int, name: str, body: bytes) -> None:
        if name not in self._public and not self._admits(sender):
            # A real member tries again, and this one may have learned of it by then.
            self._reply(sender, call_id, NOT_SENT)
            return
        active = self._incoming.setdefault(sender, set())
        if call_id in active:
            return
        if len(active) >= INCOMING_CALLS_MAX:
            self._reply(sender, call_id, errors.TOO_MANY_REQUESTS)
            return
        active.add(call_id)

        def respond(response: bytes | ApiError) -> None:
            if call_id in active:
                active.discard(call_id)
                self._reply(sender, call_id, response)

        handler = self._handlers.get(name)
        if handler is None:
            text = f"revstore: unknown peer call {name!r}"
            respond(ApiError(errors.Code.UNIMPLEMENTED, text))
            return
        try:
            handler(sender, body, respond)
        except StorageError as exc:
            respond(errors.storage_failure(exc))
            self._on_storage_error(exc)
        except Exception as exc:
            # Respond anyway so that the caller does not have to wait for a timeout.
            LOG.exception("peer call failed", name=name)
            respond(ApiError(errors.Code.INTERNAL, f"revstore: {exc!r}"))

    def _reply(self, member: int, call_id: int, response: bytes | ApiError) -> None:
        if isinstance(response, ApiError):
            body = _CODE.pack(response.code) + response.message.encode(errors="replace")
            kind = Kind.ERROR
        else:
            body, kind = response, Kind.RESPONSE
        # If the response is lost, the caller times out.
        self._send(member, _HEADER.pack(FIRST_BYTE, kind, call_id) + body)
