"""Codecs store values of your own types: ``revstore.open("data", codec=Json(User))``.

Use ``Json``, ``MsgPack`` or ``Text``, or any object with the methods of ``Codec``.
"""

from __future__ import annotations

from typing import (
    TYPE_CHECKING,
    Any,
    Generic,
    NoReturn,
    Protocol,
    TypeVar,
    cast,
    overload,
)

import msgspec

from revstore.errors import CodecError, UsageError

T = TypeVar("T")
if TYPE_CHECKING:
    from typing_extensions import TypeVar as TypeVarWithDefault

    # What a type checker cannot infer is Any.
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
        """See ``Codec``."""
        return value.encode()

    def decode(self, data: bytes, /) -> str:
        """See ``Codec``."""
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
        """See ``Codec``."""
        data = cast(bytes, self._encoder.encode(value))
        if self.value_type is not Any:
            # The next reader could not decode a value of another type.
            self._decoder.decode(data)
        return data

    def decode(self, data: bytes, /) -> S:
        """See ``Codec``."""
        return cast(S, self._decoder.decode(data))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({getattr(self.value_type, '__name__', self.value_type)})"


class Json(_Typed[S]):
    """Stores values as JSON, which other languages can read."""

    _format = msgspec.json


class MsgPack(_Typed[S]):
    """Stores values as MessagePack: smaller than JSON, and supports bytes."""

    _format = msgspec.msgpack


class Pickle:
    """Not supported: unpickling runs code that anyone with write access can store."""

    def __init__(self) -> NoReturn:
        raise UsageError(
            "values are not pickled: reading one could run any code, and renaming a "
            "class would make old values unreadable; use revstore.codecs.Json or "
            "MsgPack with a dataclass or a msgspec.Struct"
        )


def check_codec(codec: object) -> None:
    """Check that an object is a codec. Raises: UsageError."""
    if isinstance(codec, type):
        raise UsageError(
            f"{codec.__name__} is a class; pass a codec: {codec.__name__}()"
        )
    for name in ("encode", "decode"):
        if not callable(getattr(codec, name, None)):
            raise UsageError(f"{codec!r} is not a codec: it has no method {name}")


def encode(codec: Codec[T], value: T) -> bytes:
    """Encode a value. Raises: CodecError."""
    try:
        return codec.encode(value)
    except Exception as exc:
        raise CodecError(f"{codec!r} cannot encode this value: {exc}") from exc


def decode(codec: Codec[T], data: bytes, key: bytes) -> T:
    """Decode a stored value. Raises: CodecError."""
    try:
        return codec.decode(data)
    except Exception as exc:
        raise CodecError(
            f"{codec!r} cannot decode the value of {key!r}: {exc}"
        ) from exc
