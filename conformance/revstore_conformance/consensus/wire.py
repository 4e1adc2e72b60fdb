"""Passes a model member's messages through the codec and the filters of real members."""

from __future__ import annotations

from msgspec.structs import replace

from revstore.errors import TransportError
from revstore.interfaces.consensus import (
    PEER_MESSAGE_TYPES,
    VOTE_MESSAGE_TYPES,
    Message,
    MessageType,
)
from revstore_conformance.consensus.history import Violation
from revstore_member.replica.peers.codec import MessageEncoder, decode_message

TEXT_CHARACTERS_MAX = 300


def log_id(member: int) -> int:
    """Return the ID of a model member's log."""
    return (1 << 63) + member


def transmit(encoder: MessageEncoder, member: int, message: Message) -> Message:
    """Return a member's message as its receiver gets it. Raises: Violation."""
    if message.type not in PEER_MESSAGE_TYPES:
        names = ", ".join(kind.name for kind in sorted(PEER_MESSAGE_TYPES))
        raise _rejection(message, f"members drop this type; use one of {names}")
    if not message.sender or message.to in (0, member):
        raise _rejection(message, "it needs a sender, and another member as its target")
    try:
        received = decode_message(encoder.encode(message))
    except (TransportError, TypeError, AttributeError, IndexError, ValueError) as exc:
        raise _rejection(message, f"it cannot be encoded: {exc}") from exc
    if received != message and received != _with_tuples(message):
        raise _rejection(message, f"it arrives as {_describe(received)}")
    return received


def require_log_id(message: Message) -> None:
    """Raise Violation if a real member would take the sender for one without its log."""
    is_needed = message.vote or message.type in VOTE_MESSAGE_TYPES
    if is_needed and message.vote != log_id(message.sender):
        raise _rejection(message, "its 'vote' is not the sender's 'log_id'")


def may_be_duplicated(message: Message) -> bool:
    return message.type is not MessageType.PROP


def _with_tuples(message: Message) -> Message:
    entries, responses = tuple(message.entries), tuple(message.responses)
    return replace(message, entries=entries, responses=responses)


def _rejection(message: Message, reason: str) -> Violation:
    return Violation("C-35", f"{_describe(message)} cannot be sent: {reason}")


def _describe(message: Message) -> str:
    return repr(message)[:TEXT_CHARACTERS_MAX]
