"""Converts a mapping of options to a plugin's options model.

Values from a file must already have the right type. Values from flags and environment
variables are ``OptionText`` strings, which are converted to the model's types.
Sizes, durations and choices may be text in either; see ``option_spellings``.
"""

from __future__ import annotations

import os
import traceback
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, get_args

import msgspec

from revstore.common.paths import absolute_path
from revstore.common.suggest import close_matches
from revstore.errors import ConfigError, PluginError
from revstore.plugin.option_spellings import field_name, parse_spelling
from revstore.redaction import REDACTED, add_secret, redact

SECRET = msgspec.Meta(extra={"secret": True})
"""Marks an option of any type as secret: ``Annotated[bytes, SECRET]``."""
Secret = Annotated[str, SECRET]
"""A text option, such as a password, whose value revstore never prints."""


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
        if (field := fields.get(field_name(key, fields))) and is_secret(field.type):
            add_secret(value)
    for key, value in values.items():
        name = field_name(key, fields)
        field = fields.get(name)
        if field is None:
            raise ConfigError(_unknown_option(key, sorted(fields), owner))
        converted[name] = _convert_value(field.type, value, name, owner)
    try:
        options = model(**converted)
    except ValueError as exc:
        raise ConfigError(f"invalid options for {owner}: {exc}") from safe_cause(exc)
    except Exception as exc:
        raise PluginError(
            f"cannot build the options for {owner}: {type(exc).__name__}: {exc}"
        ) from safe_cause(exc)
    # A default may come from the environment, and conversion may change the spelling.
    for name, field in fields.items():
        if is_secret(field.type):
            add_secret(getattr(options, name))
    return options


def is_secret(annotation: Any) -> bool:
    """Return True if an option's type, or any part of it, is marked as secret."""
    if isinstance(annotation, msgspec.Meta):
        return bool((annotation.extra or {}).get("secret"))
    if isinstance(annotation, type) and issubclass(annotation, msgspec.Struct):
        fields = msgspec.structs.fields(annotation)
        return any(
            is_secret(f.type) for f in fields if annotation not in _parts(f.type)
        )
    return any(map(is_secret, get_args(annotation)))


def redact_options(
    model: type[msgspec.Struct] | None, values: Mapping[str, Any]
) -> dict[str, Any]:
    """Return options for display. An unknown option may be a misspelled secret."""
    fields = msgspec.structs.fields(model) if model else ()
    public = {field.name for field in fields if not is_secret(field.type)}
    return {
        key: value if field_name(key, public) in public or value == "" else REDACTED
        for key, value in values.items()
    }


def safe_cause(error: BaseException) -> BaseException | None:
    """Return ``error`` to chain it, or None if its traceback would show a secret."""
    text = "".join(traceback.format_exception(error))
    return error if redact(text) == text else None


def _parts(annotation: Any) -> list[Any]:
    return [annotation, *(part for arg in get_args(annotation) for part in _parts(arg))]


def _convert_value(expected: Any, value: Any, name: str, owner: str) -> Any:
    is_text = isinstance(value, OptionText)
    try:
        if (parsed := parse_spelling(name, expected, value)) is not None:
            return msgspec.convert(parsed, expected, dec_hook=_decode)
        return msgspec.convert(
            str(value) if is_text else value,
            expected,
            strict=not is_text,
            dec_hook=_decode,
        )
    except (msgspec.ValidationError, ValueError) as exc:
        shown = REDACTED if is_secret(expected) else repr(value)
        raise ConfigError(
            f"option {name!r} for {owner}: {exc}; the value is {shown}"
        ) from safe_cause(exc)


def _decode(expected: type, value: Any) -> Any:
    """Decode a type that msgspec does not support."""
    if expected is Path and isinstance(value, str | os.PathLike):
        return absolute_path(value)
    raise TypeError(f"Expected `{expected.__name__}`, got `{type(value).__name__}`")


def _unknown_option(name: str, known: list[str], owner: str) -> str:
    if not known:
        return f"{owner} has no options, so {name!r} cannot be set"
    similar = close_matches(name.replace("-", "_"), known)
    hint = f"did you mean {similar[0]!r}? " if similar else ""
    return f"{owner} has no option {name!r}; {hint}its options are {', '.join(known)}"
