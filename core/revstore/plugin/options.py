"""Converts a mapping of options to a plugin's options model.

Values from a file must already have the right type. Values from flags and environment
variables are ``OptionText`` strings, which are converted to the model's types.
Sizes, durations and choices may be text in either; see ``option_spellings``.
A key of the form ``table.key`` sets one entry of an option that is a table.
"""

from __future__ import annotations

import json
import os
import re
import traceback
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Annotated, Any, NamedTuple, get_args

import msgspec

from revstore.common.paths import absolute_path
from revstore.common.suggest import close_matches
from revstore.errors import ConfigError, PluginError, UsageError
from revstore.plugin.kinds import ALL_KINDS
from revstore.plugin.option_spellings import field_name, parse_container, parse_spelling
from revstore.redaction import REDACTED, add_secret, redact

OPTION_PREFIX = "REVSTORE_SET_"
SECRET = msgspec.Meta(extra={"secret": True})
"""Marks an option of any type as secret: ``Annotated[bytes, SECRET]``."""
Secret = Annotated[str, SECRET]
"""A text option, such as a password, whose value revstore never prints."""


class OptionText(str):
    """An unparsed option value from a flag or an environment variable."""

    __slots__ = ()


class PluginOption(NamedTuple):
    """An option for a plugin that may or may not end up being used."""

    kind: str
    """Empty if not specified."""
    plugin: str
    name: str
    value: Any
    origin: str


def parse_option_flag(text: str) -> PluginOption:
    """Parse ``[kind.]plugin.option[.key]=value``. Raises: ConfigError."""
    path, equals, value = text.partition("=")
    parts = path.strip().split(".")
    if not (equals and len(parts) > 1 and all(parts)):
        # The value may be a secret, so show only what looks like an option's name.
        shown = re.sub(r"(?s)([^\w.-]).+", r"\1...", text)
        raise ConfigError(
            f"flag --set: {shown!r} is not of the form plugin.option=value"
        )
    # Spaces after "=" belong to the value, unless there are some before it too.
    value = value.strip() if path != path.rstrip() else value
    has_kind = len(parts) > 2 and parts[0].lower() in ALL_KINDS
    kind, plugin, *names = parts if has_kind else ["", *parts]
    return PluginOption(kind, plugin, ".".join(names), OptionText(value), "flag --set")


def option_variable(plugin: str, name: str = "") -> str:
    """Return the environment variable that sets a plugin's option."""
    return f"{OPTION_PREFIX}{plugin}_{name}".upper().replace("-", "_")


def parse_option_variable(
    variable: str, text: str, plugins: Iterable[str]
) -> PluginOption | None:
    """Return the option that a variable sets, or None if it is for none of ``plugins``."""
    matches = [name for name in plugins if variable.startswith(option_variable(name))]
    if not matches:
        return None
    plugin = max(matches, key=len)
    name = variable.removeprefix(option_variable(plugin)).lower()
    value = OptionText(text.rstrip("\r"))
    return PluginOption("", plugin, name, value, f"environment {variable}")


def as_text(value: Any) -> str:
    """Spell an option's value for a flag or a variable."""
    return str(value) if isinstance(value, str) else json.dumps(value, default=str)


def mark_texts(value: Any) -> Any:
    """Mark each string in a value as ``OptionText``."""
    if isinstance(value, Mapping):
        return {key: mark_texts(item) for key, item in value.items()}
    if isinstance(value, list):
        return list(map(mark_texts, value))
    return OptionText(value) if isinstance(value, str) else value


def merge_options(
    model: type[msgspec.Struct], pairs: Iterable[tuple[str, Any]], owner: str
) -> dict[str, Any]:
    """Return one value for each option, with its table or list parsed; later pairs win.

    Raises:
        ConfigError: an option is unknown, or is a malformed table or list.
    """
    types = {field.name: field.type for field in msgspec.structs.fields(model)}
    given = [(key.split("."), value) for key, value in pairs]
    for (key, *_), value in given:  # Before any error can quote one.
        if is_secret(types.get(field_name(key, types))):
            add_secret(value)
    merged: dict[str, Any] = {}
    for (key, *path), value in given:
        if (name := field_name(key, types)) not in types:
            raise ConfigError(_unknown_option(key, sorted(types), owner))
        if isinstance(value, OptionText) and not path:
            try:
                parsed = parse_container(types[name], value)
            except ValueError as exc:
                raise ConfigError(f"option {name!r} for {owner}: {exc}") from None
            value = value if parsed is None else mark_texts(parsed)
            if is_secret(types[name]):
                add_secret(value)
        merged[name] = _with_entry(merged.get(name), path, value)
    return merged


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
    converted = {
        name: _convert_value(fields[name].type, value, name, owner)
        for name, value in merge_options(model, values.items(), owner).items()
    }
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

    def is_shown(key: str, value: Any) -> bool:
        return field_name(key.partition(".")[0], public) in public or value == ""

    return {k: v if is_shown(k, v) else REDACTED for k, v in values.items()}


def safe_cause(error: BaseException) -> BaseException | None:
    """Return ``error`` to chain it, or None if its traceback would show a secret."""
    text = "".join(traceback.format_exception(error))
    return error if redact(text) == text else None


def _parts(annotation: Any) -> list[Any]:
    return [annotation, *(part for arg in get_args(annotation) for part in _parts(arg))]


def _with_entry(table: Any, path: list[str], value: Any) -> Any:
    """Return a copy of a table that has ``value`` at ``path``."""
    if not path:
        return value
    entries = dict(table) if isinstance(table, Mapping) else {}
    return entries | {path[0]: _with_entry(entries.get(path[0]), path[1:], value)}


def _has_text(value: Any) -> bool:
    if isinstance(value, dict | list):
        return any(map(_has_text, value.values() if isinstance(value, dict) else value))
    return isinstance(value, OptionText)


def _convert_value(expected: Any, value: Any, name: str, owner: str) -> Any:
    is_text = isinstance(value, OptionText)
    try:
        if (parsed := parse_spelling(name, expected, value)) is not None:
            return msgspec.convert(parsed, expected, dec_hook=_decode)
        return msgspec.convert(
            str(value) if is_text else value,
            expected,
            strict=not _has_text(value),
            dec_hook=_decode,
        )
    except (msgspec.ValidationError, ValueError, UsageError) as exc:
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
