"""Decides whether a decoded value is the one that was encoded.

docs/reference/library-details.md states the rules for users.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from itertools import chain
from typing import Any
from uuid import UUID

import msgspec

from revstore_library.store.value_types import (
    field_getters,
    field_names,
    has_lax_equality,
)

_SETS = (set, frozenset)
_COLLECTIONS = (list, tuple, *_SETS)
_PARSED = (Enum, date, time, timedelta, UUID, Decimal)
"""A decoder returns these for a text or a number only if they were declared."""


class RoundTrip:
    """Compares values. Messages name types and places, since values may be secret."""

    def __init__(self, declared: Any, *, converts: bool) -> None:
        """With ``converts``, plain data may come back as the type that was declared."""
        self._converts = converts
        self._trusts_equality = not has_lax_equality(declared)
        self._getters = field_getters(declared)

    def difference(self, stored: Any, loaded: Any, path: str = "value") -> str:
        """Describe the first change; return "" if there is none."""
        if self._trusts_equality and stored == loaded:
            return ""
        if self._has_equal_fields(stored, loaded):
            return ""
        if isinstance(stored, _COLLECTIONS) and isinstance(loaded, _COLLECTIONS):
            loses_set = isinstance(stored, _SETS) and not isinstance(loaded, _SETS)
            loses_names = hasattr(stored, "_fields") and not hasattr(loaded, "_fields")
            if loses_set or loses_names:
                return _describe(stored, loaded, path)
            return self._items_difference(stored, loaded, path)
        stored_fields, loaded_fields = _fields(stored), _fields(loaded)
        if stored_fields is None or loaded_fields is None:
            is_same = stored == loaded or self._is_same_scalar(stored, loaded)
            return "" if is_same else _describe(stored, loaded, path)
        if change := self._fields_difference(stored_fields, loaded_fields, path):
            return change
        may_differ = isinstance(stored, Mapping) and (
            self._converts or isinstance(loaded, Mapping)
        )
        if type(stored) is type(loaded) or may_differ:
            return ""
        return _describe(stored, loaded, path)

    def _has_equal_fields(self, stored: Any, loaded: Any) -> bool:
        """Spare the slow walk through a record whose own ``==`` is of no use."""
        getter = self._getters.get(type(stored))
        if getter is None or type(loaded) is not type(stored):
            return False
        try:
            return bool(getter(stored) == getter(loaded))
        except AttributeError:  # A field with ``init=False`` may be unset.
            return False

    def _is_same_scalar(self, stored: Any, loaded: Any) -> bool:
        if isinstance(stored, datetime) and isinstance(loaded, datetime):
            # In the hour that repeats in autumn, ``==`` is false between time zones.
            is_aware = stored.tzinfo is not None and loaded.tzinfo is not None
            return is_aware and stored.astimezone(UTC) == loaded.astimezone(UTC)
        if isinstance(stored, str | int | float) and isinstance(loaded, _PARSED):
            return self._converts
        if isinstance(stored, float | Decimal):
            return bool(stored != stored and loaded != loaded)  # Both are NaN.
        return isinstance(stored, msgspec.Raw)  # The program has encoded it.

    def _items_difference(
        self, stored: Collection[Any], loaded: Collection[Any], path: str
    ) -> str:
        if len(stored) != len(loaded):
            return f"{path} would come back with {len(loaded)} of {len(stored)} items"
        if isinstance(loaded, _SETS):
            for item in stored:
                if self._find(_as_tuples(item), loaded) is msgspec.UNSET:
                    return f"an item of {path} ({type(item).__name__}) would change"
            return ""
        for index, (item, copy) in enumerate(zip(stored, loaded, strict=True)):
            if change := self.difference(item, copy, f"{path}[{index}]"):
                return change
        return ""

    def _fields_difference(
        self, stored: Mapping[Any, Any], loaded: Mapping[Any, Any], path: str
    ) -> str:
        # Converted keys keep their order, and only that tells which one is which.
        in_order = list(loaded) if len(stored) == len(loaded) else []
        for index, (name, value) in enumerate(stored.items()):
            if value is msgspec.UNSET:
                continue
            found = self._find(name, loaded, in_order[index : index + 1])
            if found is msgspec.UNSET:
                return f"{path} would come back without the key {name!r}"
            if change := self.difference(value, loaded[found], f"{path}[{name!r}]"):
                return change
        return ""

    def _find(self, key: Any, keys: Collection[Any], likely: Iterable[Any] = ()) -> Any:
        """Return the counterpart of a key or of a set's item, or ``UNSET``."""
        try:
            if key in keys:
                return key
        except TypeError:
            pass  # A dict may have come back as a frozen record.
        others = chain(likely, keys)
        matches = (other for other in others if not self.difference(key, other))
        return next(matches, msgspec.UNSET)


def _describe(stored: Any, loaded: Any, path: str) -> str:
    before, after = type(stored).__name__, type(loaded).__name__
    change = "change" if before == after else f"come back as {after}"
    return f"{path} ({before}) would {change}"


def _as_tuples(item: Any) -> Any:
    """Return an item as a set would hold it, so that it can be looked up."""
    return tuple(map(_as_tuples, item)) if type(item) is list else item


def _fields(value: Any) -> Mapping[Any, Any] | None:
    """Return a record's fields by their stored names, or None for any other value."""
    if isinstance(value, Mapping):
        return value
    if isinstance(value, msgspec.Struct):
        stored_names = value.__struct_encode_fields__
        return dict(zip(stored_names, msgspec.structs.astuple(value), strict=True))
    if (names := field_names(type(value))) is None:
        return None
    names += getattr(value, "__pydantic_extra__", None) or ()
    return {name: getattr(value, name, msgspec.UNSET) for name in names}
