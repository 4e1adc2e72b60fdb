"""Inspects the type that a codec was given, and infers one from a value."""

from __future__ import annotations

import dataclasses
import operator
from collections.abc import Callable, Iterable
from functools import reduce
from typing import Any, get_args, get_origin, get_type_hints

import msgspec


def classes_in(declared: Any) -> list[type]:
    """Return the classes that a type consists of, with those of its fields."""
    parts = [declared]
    for part in parts:
        inner = [get_origin(part), *get_args(part), getattr(part, "__value__", None)]
        if isinstance(part, type):
            inner += _field_types(part)
        parts += [new for new in inner if new not in parts]
    return [part for part in parts if isinstance(part, type)]


def field_names(kind: Any) -> list[str] | None:
    """Return the fields that make up a record's contents; None for any other class."""
    if issubclass(kind, msgspec.Struct):
        return list(kind.__struct_fields__)
    if hasattr(kind, "__attrs_attrs__"):
        # msgspec omits private attributes, which is harmless for a cache or a mutex.
        fields = kind.__attrs_attrs__
        return [field.name for field in fields if field.eq or field.name[0] != "_"]
    if hasattr(kind, "__pydantic_extra__"):
        return list(kind.model_fields)
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    return None


def has_lax_equality(declared: Any) -> bool:
    """Return whether ``==`` may overlook a field, as when records compare their IDs."""
    return any(map(_overlooks_a_field, classes_in(declared)))


def field_getters(declared: Any) -> dict[type, Callable[[Any], Any]]:
    """Return a getter of all fields for each record whose fields ``==`` can compare."""
    getters: dict[type, Callable[[Any], Any]] = {}
    for kind in classes_in(declared):
        names = field_names(kind)
        # A model may have extra fields, which differ from one object to the next.
        if not names or hasattr(kind, "__pydantic_extra__"):
            continue
        if not any(map(has_lax_equality, _field_types(kind))):
            getters[kind] = operator.attrgetter(*names)
    return getters


def infer_type(value: Any) -> Any:
    """Return a type that describes the value, such as ``dict[int, str]``."""
    kind: Any = type(value)
    if kind is dict and value:
        return kind[_union(value), _union(value.values())]
    if kind is tuple and value:
        return kind[_union(value), ...]
    if kind in (list, set, frozenset) and value:
        return kind[_union(value)]
    return kind


def type_name(declared: Any) -> str:
    return declared.__name__ if isinstance(declared, type) else f"{declared}"


def _field_types(kind: type) -> list[Any]:
    try:
        return list(get_type_hints(kind).values())
    except (NameError, TypeError):  # msgspec reports bad annotations.
        return []


def _overlooks_a_field(kind: type) -> bool:
    code = getattr(kind.__eq__, "__code__", None)
    if code is None or f"{kind.__eq__.__module__}".startswith("pydantic."):
        return False  # A built-in comparison and Pydantic's own cover everything.
    return not set(field_names(kind) or ()) <= set(code.co_names)


def _union(values: Iterable[Any]) -> Any:
    return reduce(operator.or_, dict.fromkeys(map(infer_type, values)))
