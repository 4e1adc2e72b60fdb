"""Encodes types that contain Pydantic models, which only the application imports."""

from __future__ import annotations

import sys
from typing import Any

import msgspec

from revstore.errors import UsageError
from revstore_library.store.value_types import classes_in

VERSION_MIN = (2, 11)
"""The first that can validate by field name, whatever aliases a model has."""


def has_model(declared: Any) -> bool:
    """Return whether a type is a model, or has one among its arguments or fields."""
    pydantic = sys.modules.get("pydantic")
    if pydantic is None:
        return False
    return any(pydantic.BaseModel in kind.__mro__ for kind in classes_in(declared))


class PydanticJson:
    """Converts values of one type to JSON and back, with Pydantic's validation."""

    def __init__(self, declared: Any) -> None:
        import pydantic

        if tuple(map(int, pydantic.VERSION.split(".")[:2])) < VERSION_MIN:
            raise UsageError(
                f"models need Pydantic 2.11 or later, not {pydantic.VERSION}"
            )
        try:
            self._adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(declared)
        except pydantic.PydanticUserError as exc:
            raise UsageError(
                f"{declared!r} contains a model, so Pydantic must support all of it: {exc}"
            ) from exc

    def encode(self, value: Any) -> bytes:
        return self._adapter.dump_json(value, round_trip=True, warnings="error")

    def decode(self, data: bytes) -> Any:
        return self._adapter.validate_json(data, by_name=True)


class PydanticMsgPack(PydanticJson):
    """The same for MessagePack."""

    def encode(self, value: Any) -> bytes:
        plain = self._adapter.dump_python(value, round_trip=True, warnings="error")
        return msgspec.msgpack.encode(plain, enc_hook=to_plain)

    def decode(self, data: bytes) -> Any:
        plain = msgspec.msgpack.decode(data)
        # Even a strict model must accept a text for a date or a UUID here.
        return self._adapter.validate_python(plain, strict=False, by_name=True)


def to_plain(value: Any) -> Any:
    """An ``enc_hook`` for models and the types of their fields, such as URLs."""
    from pydantic import BaseModel, TypeAdapter

    if isinstance(value, BaseModel):
        return value.model_dump()
    return TypeAdapter(Any).dump_python(value, mode="json")
