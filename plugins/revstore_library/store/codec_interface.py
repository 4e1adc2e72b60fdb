"""The contract of a codec. A store without one need not load the built-in ones."""

from __future__ import annotations

from typing import Protocol, TypeVar

from revstore.errors import UsageError

T = TypeVar("T")


class Codec(Protocol[T]):
    """Converts values to bytes and back."""

    def encode(self, value: T, /) -> bytes:
        """Encode a value. An exception becomes a CodecError, and nothing is written."""
        ...

    def decode(self, data: bytes, /) -> T:
        """Decode a stored value. An exception becomes a CodecError."""
        ...


def check_codec(codec: object) -> None:
    """Raise UsageError unless the object is a codec."""
    for name in ("encode", "decode"):
        if not callable(getattr(codec, name, None)):
            kind = codec.__name__ if isinstance(codec, type) else "YourType"
            raise UsageError(
                f"{codec!r} is not a codec: it has no {name}() method; to store values "
                f"of a type, pass revstore.codecs.Json({kind})"
            )
    if isinstance(codec, type):
        raise UsageError(f"expected a codec instance, such as {codec.__name__}()")
