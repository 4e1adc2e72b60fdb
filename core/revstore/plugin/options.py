"""Converts a mapping of options to a plugin's options model.

Values from a file must already have the right type. Values from flags and environment
variables are ``OptionText`` strings, which are converted to the model's types.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from difflib import get_close_matches
from pathlib import Path
from typing import Any

import msgspec

from revstore.common.paths import absolute_path
from revstore.errors import ConfigError, PluginError


class OptionText(str):
    """An unparsed option value from a flag or an environment variable."""

    __slots__ = ()


def convert_options(
    model: type[msgspec.Struct], values: Mapping[str, Any], owner: str
) -> msgspec.Struct:
    """Instantiate ``model`` with the given values.

    ``owner`` names the plugin in messages, for example ``backend 'lmdb'``.

    Raises:
        ConfigError: unknown option, wrong type or a value that the model rejects.
        PluginError: the model cannot be instantiated.
    """
    fields = {field.name: field for field in msgspec.structs.fields(model)}
    converted = {}
    for key, value in values.items():
        name = key.replace("-", "_")
        field = fields.get(name)
        if field is None:
            raise ConfigError(_unknown_option(key, sorted(fields), owner))
        converted[name] = _convert_value(field.type, value, name, owner)
    try:
        return model(**converted)
    except ValueError as exc:
        raise ConfigError(f"invalid options for {owner}: {exc}") from exc
    except Exception as exc:
        raise PluginError(
            f"cannot build the options for {owner}: {type(exc).__name__}: {exc}"
        ) from exc


def _convert_value(expected: Any, value: Any, name: str, owner: str) -> Any:
    is_text = isinstance(value, OptionText)
    try:
        return msgspec.convert(
            str(value) if is_text else value,
            expected,
            strict=not is_text,
            dec_hook=_decode,
        )
    except msgspec.ValidationError as exc:
        raise ConfigError(
            f"option {name!r} for {owner}: {exc}; the value is {value!r}"
        ) from exc


def _decode(expected: type, value: Any) -> Any:
    """Decode a type that msgspec does not support."""
    if expected is Path and isinstance(value, str | os.PathLike):
        return absolute_path(value)
    raise TypeError(f"Expected `{expected.__name__}`, got `{type(value).__name__}`")


def _unknown_option(name: str, known: list[str], owner: str) -> str:
    if not known:
        return f"{owner} has no options, so {name!r} cannot be set"
    similar = get_close_matches(name.replace("-", "_"), known, n=1)
    hint = f"did you mean {similar[0]!r}? " if similar else ""
    return f"{owner} has no option {name!r}; {hint}its options are {', '.join(known)}"
