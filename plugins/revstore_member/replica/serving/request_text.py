"""Formats requests for logs, much as etcd does, without values or passwords."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache

from google.protobuf.message import Message

from revstore.common.terminal import escape

SHOWN_BYTES_MAX = 256
TEXT_CHARACTERS_MAX = 1024
_SHOWN_FIELDS = frozenset({"key", "range_end", "name", "user", "role"})
"""Other string fields are omitted, so that a new secret is never logged by mistake."""


def show(data: bytes) -> str:
    """Return a key or a name as printable text of bounded length."""
    suffix = "..." if len(data) > SHOWN_BYTES_MAX else ""
    return escape(data[:SHOWN_BYTES_MAX]) + suffix


@lru_cache(maxsize=256)
def _show_short_name(name: str) -> str:
    return show(name.encode(errors="backslashreplace"))


def show_name(name: str) -> str:
    """Like ``show``, for a user, an address or an error; these tend to repeat."""
    return _show_short_name(name[: SHOWN_BYTES_MAX + 1])


def request_text(request: Message) -> str:
    """Return a request's fields, cut after about ``TEXT_CHARACTERS_MAX``."""
    if request.DESCRIPTOR.name == "AuthenticateRequest":
        return ""  # Its name may be a password in the wrong field.
    text = ""
    for part in _parts(request):
        if len(text) > TEXT_CHARACTERS_MAX:
            return text + "..."
        text += part
    return text.rstrip()


def _parts(message: Message) -> Iterator[str]:
    for field, content in message.ListFields():
        name = field.name
        is_single = isinstance(content, Message | bytes | str | int)
        for value in [content] if is_single else content:
            if isinstance(value, Message):
                yield f"{name}:<"
                yield from _parts(value)
                yield "> "
            elif isinstance(value, int):
                names = field.enum_type.values_by_number if field.enum_type else {}
                text = names[value].name if value in names else str(value).lower()
                yield f"{name}:{text} "
            elif name == "value":
                yield f"value_size:{len(value)} "
            elif name in _SHOWN_FIELDS:
                data = value if isinstance(value, bytes) else value.encode()
                quoted = show(data).replace('"', r"\x22")
                yield f'{name}:"{quoted}" '
