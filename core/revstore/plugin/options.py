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
    """The text of an option given by a flag or an environment variable."""

    __slots__ = ()


def convert_options(
    model: type[msgspec.Struct], values: Mapping[str, Any], owner: str
) -> msgspec.Struct:
    """An instance of ``model`` with the given values.

    ``owner`` names the plugin in messages, for example ``backend 'lmdb'``.

    Raises:
        ConfigError: unknown option, wrong type or a value that the model rejects.
        PluginError: the model cannot be instantiated.
    """
    fields = {field.name: field for field in msgspec.structs.fields(model)}
    converted = {}
    for given, value in values.items():
        name = given.replace("-", "_")
        field = fields.get(name)
        if field is None:
            raise ConfigError(_unknown_option(given, sorted(fields), owner))
        converted[name] = _convert_value(field.type, value, name, owner)
    try:
        return model(**converted)
    except ValueError as exc:
        raise ConfigError(f"options of {owner}: {exc}") from exc
    except Exception as exc:
        raise PluginError(
            f"the options of {owner} cannot be created: {type(exc).__name__}: {exc}"
        ) from exc


def _convert_value(wanted: Any, value: Any, name: str, owner: str) -> Any:
    is_text = isinstance(value, OptionText)
    try:
        return msgspec.convert(
            str(value) if is_text else value,
            wanted,
            strict=not is_text,
            dec_hook=_decode,
        )
    except msgspec.ValidationError as exc:
        raise ConfigError(
            f"option {name!r} of {owner}: {exc}; the value is {value!r}"
        ) from exc


def _decode(wanted: type, value: Any) -> Any:
    """Decode a type that msgspec does not support."""
    if wanted is Path and isinstance(value, str | os.PathLike):
        return absolute_path(value)
    raise TypeError(f"Expected `{wanted.__name__}`, got `{type(value).__name__}`")


def _unknown_option(name: str, known: list[str], owner: str) -> str:
    if not known:
        return f"{owner} has no options, so {name!r} cannot be set"
    close = get_close_matches(name.replace("-", "_"), known, n=1)
    hint = f"did you mean {close[0]!r}? " if close else ""
    return f"{owner} has no option {name!r}; {hint}its options are {', '.join(known)}"
