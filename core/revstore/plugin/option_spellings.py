"""Gives plugin options the spellings of the server's own settings."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Any

from msgspec import inspect

from revstore.common.quantities import parse_boolean, parse_by_name

_WITH_UNIT = r"\s*[+-]?[\d.][\w.\s]*[^\W\d_]\s*|\s*\d+(_\d+)+\s*"
"""A number with a unit, or with underscores between its digits."""


def field_name(key: str, fields: Collection[str]) -> str:
    """Return the field that ``key`` names; hyphens and letter case do not matter."""
    name = key.replace("-", "_")
    matches = (field for field in fields if field.lower() == name.lower())
    return name if name in fields else next(matches, name)


def parse_spelling(name: str, annotation: Any, value: object) -> object | None:
    """Parse a size, a duration, a boolean word, or a choice in another letter case.

    Returns None for every other value, and for an option that accepts any text.

    Raises:
        ValueError: the unit is unknown or ambiguous.
    """
    if not isinstance(value, str):
        return None
    kinds = _alternatives(inspect.type_info(annotation))
    word = value.strip().lower()
    for kind in kinds:
        if isinstance(kind, inspect.StrType | inspect.AnyType):
            return None
        if isinstance(kind, inspect.LiteralType) and value not in kind.values:
            choices = {c.lower(): c for c in kind.values if isinstance(c, str)}
            if word in choices:
                return choices[word]
    if any(isinstance(kind, inspect.LiteralType) for kind in kinds):
        return None
    if any(isinstance(kind, inspect.IntType | inspect.FloatType) for kind in kinds):
        return parse_by_name(name, value) if re.fullmatch(_WITH_UNIT, value) else None
    if word in ("yes", "no", "on", "off") and inspect.BoolType() in kinds:
        return parse_boolean(word)
    return None


def _alternatives(info: inspect.Type) -> list[inspect.Type]:
    if isinstance(info, inspect.Metadata):
        return _alternatives(info.type)
    if isinstance(info, inspect.UnionType):
        return [kind for part in info.types for kind in _alternatives(part)]
    return [info]
