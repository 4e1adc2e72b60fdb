"""The codecs, which ``revstore.codecs`` makes public."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypeVar, overload

import msgspec

from revstore.errors import CodecError, UsageError
from revstore_library.store.pydantic_values import (
    PydanticJson,
    PydanticMsgPack,
    has_model,
)
from revstore_library.store.round_trip import RoundTrip
from revstore_library.store.value_types import infer_type, type_name

if TYPE_CHECKING:
    from typing_extensions import TypeVar as TypeVarWithDefault

    # Fall back to Any if the type checker cannot infer the type.
    S = TypeVarWithDefault("S", default=Any)
else:
    S = TypeVar("S")

_TYPE_CHARACTERS_MAX = 200
"""A longer type is no help in an error message."""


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
    A value that would come back changed is refused, unless ``lossy`` is true.
    Type checkers cannot infer a union: write ``Json[int | str](int | str)``.
    """

    _format: Any
    _pydantic_format: type[PydanticJson]

    @overload
    def __init__(self, *, lossy: bool = False) -> None: ...
    @overload
    def __init__(self, type: type[S], *, lossy: bool = False) -> None: ...
    @overload
    def __init__(self, type: object, *, lossy: bool = False) -> None: ...
    def __init__(self, type: Any = Any, *, lossy: bool = False) -> None:
        self.value_type = type
        self._lossy = lossy
        self._compile()

    def _compile(self) -> None:
        uses_pydantic = has_model(self.value_type)
        if uses_pydantic:
            self._encoder = self._decoder = self._pydantic_format(self.value_type)
        else:
            self._encoder = self._format.Encoder()
            self._decoder = self._format.Decoder(self.value_type)
        # A model's validators may turn a value into anything, so none counts as safe.
        self._round_trip = RoundTrip(self.value_type, converts=not uses_pydantic)

    def encode(self, value: S, /) -> bytes:
        data = self._encoder.encode(value)
        if self._lossy:
            if self.value_type is not Any:
                self._decoder.decode(data)  # The value must still have its type.
        elif change := self._find_change(value, data):
            raise CodecError(
                f"{change}; use a codec whose type fits{self._suggest(value)}, or pass "
                "lossy=True to accept the change"
            )
        return data

    def _find_change(self, value: object, data: bytes) -> str:
        """Return "" if the value comes back. Raises if it lacks the declared type."""
        try:
            loaded = self._decoder.decode(data)
        except Exception as error:
            if self.value_type is not Any:
                raise
            return f"the value could not be read back ({error})"
        try:
            return self._round_trip.difference(value, loaded)
        except Exception as error:  # The value's own ``==`` may raise anything.
            return f"the value cannot be compared ({type(error).__name__})"

    def _suggest(self, value: object) -> str:
        """Name a codec that has been tried on the value, preferably of this format."""
        formats = (Json, MsgPack) if isinstance(self, Json) else (MsgPack, Json)
        for make in formats:
            with suppress(Exception):  # The type or the value may be unsupported.
                codec: _Typed[Any] = make(infer_type(value))
                if not codec._find_change(value, codec._encoder.encode(value)):
                    is_short = len(repr(codec)) <= _TYPE_CHARACTERS_MAX
                    return f", such as {codec!r}" if is_short else ""
        return ""

    def decode(self, data: bytes, /) -> S:
        value: S = self._decoder.decode(data)
        return value

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"_encoder": None, "_decoder": None, "_round_trip": None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self._compile()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({type_name(self.value_type)})"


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
