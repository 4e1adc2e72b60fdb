"""Codecs let you store your own types: ``revstore.open("data", codec=Json(User))``.

Use ``Json``, ``MsgPack``, ``Text``, or any object that implements ``Codec``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, NoReturn, Protocol, TypeVar, overload

import msgspec

from revstore.errors import UsageError

T = TypeVar("T")
if TYPE_CHECKING:
    from typing_extensions import TypeVar as TypeVarWithDefault

    # Fall back to Any if the type checker cannot infer the type.
    S = TypeVarWithDefault("S", default=Any)
else:
    S = TypeVar("S")


class Codec(Protocol[T]):
    """Converts values to bytes and back."""

    def encode(self, value: T, /) -> bytes:
        """Encode a value. An exception becomes a CodecError, and nothing is written."""
        ...

    def decode(self, data: bytes, /) -> T:
        """Decode a stored value. An exception becomes a CodecError."""
        ...


class Text:
    """Stores str as UTF-8."""

    value_type = str

    def encode(self, value: str, /) -> bytes:
        return value.encode()

    def decode(self, data: bytes, /) -> str:
        return data.decode()


class _Typed(Generic[S]):
    """Supports dataclasses, ``msgspec.Struct``, ``TypedDict`` and built-in types.

    Values are validated when they are written and read, unless the type is omitted.
    Type checkers cannot infer a union: write ``Json[int | str](int | str)``.
    """

    _format: Any

    @overload
    def __init__(self) -> None: ...
    @overload
    def __init__(self, type: type[S]) -> None: ...
    @overload
    def __init__(self, type: object) -> None: ...
    def __init__(self, type: Any = Any) -> None:
        self.value_type = type
        self._encoder = self._format.Encoder()
        self._decoder = self._format.Decoder(type)

    def encode(self, value: S, /) -> bytes:
        data: bytes = self._encoder.encode(value)
        if self.value_type is not Any:
            # Fail now rather than store a value that readers cannot decode.
            self._decoder.decode(data)
        return data

    def decode(self, data: bytes, /) -> S:
        value: S = self._decoder.decode(data)
        return value

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.value_type,)

    def __repr__(self) -> str:
        name = getattr(self.value_type, "__name__", self.value_type)
        return f"{type(self).__name__}({name})"


class Json(_Typed[S]):
    """Stores values as JSON, which other languages can read."""

    _format = msgspec.json


class MsgPack(_Typed[S]):
    """Stores values as MessagePack: smaller than JSON, and supports bytes."""

    _format = msgspec.msgpack


class Pickle:
    """Not supported: anyone with write access could run code in every reader."""

    def __init__(self) -> NoReturn:
        raise UsageError(
            "pickle is not supported: unpickling can run arbitrary code, and renaming "
            "a class makes old values unreadable; use revstore.codecs.Json or "
            "MsgPack with a dataclass or a msgspec.Struct"
        )


def check_codec(codec: object) -> None:
    """Raise UsageError unless the object is a codec."""
    if isinstance(codec, type):
        raise UsageError(f"expected a codec instance, such as {codec.__name__}()")
    for name in ("encode", "decode"):
        if not callable(getattr(codec, name, None)):
            raise UsageError(f"{codec!r} is not a codec: it has no {name}() method")
