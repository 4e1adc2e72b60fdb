"""Gives plugin options the spellings of the server's own settings."""

from __future__ import annotations

import json
import re
from collections.abc import Collection
from contextlib import suppress
from typing import Any

from msgspec import inspect

from revstore.common.quantities import parse_boolean, parse_by_name

_WITH_UNIT = r"\s*[+-]?[\d.][\w.\s]*[^\W\d_]\s*|\s*\d+(_\d+)+\s*"
"""A number with a unit, or with underscores between its digits."""
_TABLES = (inspect.DictType, inspect.StructType, inspect.TypedDictType)
_LISTS = (inspect.CollectionType, inspect.TupleType)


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


def parse_container(annotation: Any, text: str) -> object | None:
    """Parse a table or a list, in TOML or JSON. A list may also be ``a,b``.

    Returns None if the text is meant as another type, which the option accepts too.

    Raises:
        ValueError: the text is malformed. The message does not quote it.
    """
    kinds = _alternatives(inspect.type_info(annotation))
    containers = [kind for kind in kinds if isinstance(kind, _TABLES + _LISTS)]
    if not containers:
        return None
    if text.lstrip().startswith(("{", "[")):
        import tomllib

        with suppress(ValueError, RecursionError):
            parsed: object = json.loads(text)
            return parsed
        with suppress(ValueError, RecursionError):
            (parsed,) = tomllib.loads(f"value = {text}").values()
            return parsed
    if any(kind not in (*containers, inspect.NoneType()) for kind in kinds):
        return None
    if isinstance(containers[0], _TABLES):
        raise ValueError('expected a table, such as {key = "value"}')
    if text.lstrip().startswith(("{", "[")):
        raise ValueError('expected a list, such as ["a", "b"]')
    return [item.strip() for item in text.split(",") if item.strip()]


def _alternatives(info: inspect.Type) -> list[inspect.Type]:
    if isinstance(info, inspect.Metadata):
        return _alternatives(info.type)
    if isinstance(info, inspect.UnionType):
        return [kind for part in info.types for kind in _alternatives(part)]
    return [info]
