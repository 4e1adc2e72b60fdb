"""Codecs let you store your own types: ``revstore.open("data", codec=Json(User))``.

Use ``Json``, ``MsgPack``, ``Text``, or any object that implements ``Codec``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, NoReturn, Protocol, TypeVar, overload

import msgspec

from revstore.common.pydantic_values import PydanticJson, PydanticMsgPack, has_model
from revstore.common.round_trip import RoundTrip
from revstore.deprecated.warn import warn
from revstore.errors import CodecError, UsageError

T = TypeVar("T")
if TYPE_CHECKING:
    from typing_extensions import TypeVar as TypeVarWithDefault

    # Fall back to Any if the type checker cannot infer the type.
    S = TypeVarWithDefault("S", default=Any)
else:
    S = TypeVar("S")

_REPORTS_MAX = 16
_ADVICE = "give the codec a type that fits, or lossy=True to accept the change"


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
    """Supports built-in types, dataclasses, Structs, TypedDicts and Pydantic models.

    Values are validated when they are written and read, unless the type is omitted.
    A value that would come back changed is written with a DeprecationWarning;
    ``lossy=False`` refuses it, and ``lossy=True`` accepts it silently.
    Type checkers cannot infer a union: write ``Json[int | str](int | str)``.
    """

    _format: Any
    _pydantic_format: type[PydanticJson]
    _reported: frozenset[str] = frozenset()

    @overload
    def __init__(self, *, lossy: bool | None = None) -> None: ...
    @overload
    def __init__(self, type: type[S], *, lossy: bool | None = None) -> None: ...
    @overload
    def __init__(self, type: object, *, lossy: bool | None = None) -> None: ...
    def __init__(self, type: Any = Any, *, lossy: bool | None = None) -> None:
        self.value_type = type
        self._lossy = lossy
        self._has_model = has_model(type)
        self._compile()

    def _compile(self) -> None:
        if self._has_model:
            self._encoder = self._decoder = self._pydantic_format(self.value_type)
        else:
            self._encoder = self._format.Encoder()
            self._decoder = self._format.Decoder(self.value_type)

    def encode(self, value: S, /) -> bytes:
        data = self._encoder.encode(value)
        # Release 0.4 wrote changed values, but no Pydantic models.
        refuses = self._has_model if self._lossy is None else not self._lossy
        try:
            loaded = self._decoder.decode(data)
        except Exception:
            # Fail now rather than store a value that does not have the declared type.
            if refuses or self.value_type is not Any:
                raise
            if not self._lossy:
                self._warn("the value could not be read back")
            return data
        if not self._lossy:
            self._check_unchanged(value, loaded, refuses=refuses)
        return data

    def _check_unchanged(self, value: object, loaded: object, *, refuses: bool) -> None:
        # Released programs rely on msgspec's conversions; none relies on Pydantic's.
        trip = RoundTrip(converts=not self._has_model)
        try:
            change = trip.difference(value, loaded)
        except Exception as error:  # The value's own ``==`` may raise anything.
            change = f"the value cannot be compared ({type(error).__name__})"
        if refuses and (change or (trip.lost_type and self._has_model)):
            raise CodecError(f"{change or trip.lost_type}; {_ADVICE}")
        if change or trip.lost_type:
            self._warn(change or trip.lost_type)

    def _warn(self, change: str) -> None:
        # Python shows and remembers each new text, and these name the value's keys.
        if len(self._reported) < _REPORTS_MAX:
            self._reported |= {change}
        if change not in self._reported:
            change = "the value would change"
        warn(f"a write in which {change}", _ADVICE)

    def decode(self, data: bytes, /) -> S:
        value: S = self._decoder.decode(data)
        return value

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"_encoder": None, "_decoder": None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self._compile()

    def __repr__(self) -> str:
        name = getattr(self.value_type, "__name__", self.value_type)
        return f"{type(self).__name__}({name})"


class Json(_Typed[S]):
    """Stores values as JSON, which other languages can read."""

    _format = msgspec.json
    _pydantic_format = PydanticJson


class MsgPack(_Typed[S]):
    """Stores values as MessagePack: smaller than JSON, and supports bytes."""

    _format = msgspec.msgpack
    _pydantic_format = PydanticMsgPack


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
