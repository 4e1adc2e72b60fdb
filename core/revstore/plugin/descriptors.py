"""Finds mistakes in descriptors, so that they are reported as the plugin's.

A field's type comes from its annotation, so a new field needs no code here. Resolving
annotations takes time, so loading skips revstore's own plugins, which a test checks.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import chain
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin

import msgspec

from revstore.errors import ConfigError, PluginError
from revstore.hookspecs import (
    LOG_FLAG_OPTIONS,
    CommandPlugin,
    ConsensusPlugin,
    ListenerPlugin,
    Plugin,
)
from revstore.plugin.options import OptionText, convert_options

_TARGET = re.compile(r"\w[\w.-]*:\w+$")


def check_fields(descriptor: object, expected: type[Any], where: str) -> None:
    """Raise a PluginError, prefixed with ``where``, for the first invalid field."""
    if not isinstance(descriptor, expected):
        types = f"a {expected.__name__}, not a {type(descriptor).__name__}"
        raise PluginError(f"{where} must register {types}")
    for mistake in chain(
        _wrong_fields(descriptor, expected),
        _wrong_options_model(descriptor),
        _wrong_names(descriptor),
    ):
        raise PluginError(f"{where}: {mistake}")


def small_options(plugin: Plugin) -> dict[str, Any]:
    """Return the options that shrink a plugin, by name. Raises: PluginError."""
    values = getattr(plugin, "small_options", {})
    if isinstance(values, msgspec.Struct):
        values = msgspec.structs.asdict(values)
    return _check_values(plugin, "small_options", values)


def options_to_try(plugin: Plugin) -> list[dict[str, Any]]:
    """Return the sets of options that may be faster. Raises: PluginError."""
    sets = getattr(plugin, "options_to_try", ())
    return [_check_values(plugin, "options_to_try", values) for values in sets]


def check_option_uses(plugin: Plugin | ListenerPlugin) -> None:
    """Raise PluginError for the mistakes that need not stop a server."""
    if not isinstance(plugin, Plugin):
        return  # A listener has flags in place of options.
    small_options(plugin)
    options_to_try(plugin)
    followed = plugin.flag_options.items() - LOG_FLAG_OPTIONS.items()
    check_option_names(plugin, "flag_options", dict(followed).values())
    if isinstance(plugin, ConsensusPlugin):
        unsafe = plugin.options_unsafe_with_etcd
        check_option_names(plugin, "options_unsafe_with_etcd", unsafe)
        if driver := plugin.external_log:
            check_option_names(plugin, "external_log", [driver.store_option])


def check_option_names(plugin: Plugin, field: str, names: Iterable[str]) -> None:
    """Raise PluginError if a field names an option that the plugin does not have."""
    if unknown := set(names) - set(plugin.options.__struct_fields__):
        raise PluginError(
            f"plugin {plugin.name!r} has a mistake in its {field}: it has no option "
            f"{min(unknown)!r}"
        )


def _check_values(
    plugin: Plugin, field: str, given: Mapping[str, Any]
) -> dict[str, Any]:
    """Return a field's option values, with text marked for parsing."""
    values = {k: OptionText(v) if isinstance(v, str) else v for k, v in given.items()}
    try:
        if values:
            convert_options(plugin.options, values, "the plugin")
    except ConfigError as exc:
        raise PluginError(
            f"plugin {plugin.name!r} has a mistake in its {field}: {exc}"
        ) from exc
    return values


def _wrong_fields(struct: object, model: type[Any], prefix: str = "") -> Iterator[str]:
    """Check the model's fields; those that a subclass adds are the plugin's own."""
    for field in msgspec.structs.fields(model):
        value = getattr(struct, field.name)
        yield from _wrong_types(value, field.type, prefix + field.name)


def _wrong_types(value: Any, expected: Any, path: str) -> Iterator[str]:
    """Describe each part of a value that does not have its annotated type."""
    is_union = get_origin(expected) in (Union, UnionType)
    choices = get_args(expected) if is_union else (expected,)
    match = next((choice for choice in choices if _has_type(value, choice)), None)
    if match is None:
        wanted = " or ".join(map(_describe, choices))
        # The value itself may be a secret.
        yield f"{path} must be {wanted}, not {_describe(type(value))}"
        return
    origin, parts = get_origin(match), get_args(match)
    if origin is Mapping:
        for key, item in value.items():
            yield from _wrong_types(key, parts[0], f"each key of {path}")
            yield from _wrong_types(item, parts[1], f"{path}[{key!r}]")
    elif origin is Callable:
        if not _accepts(value, len(parts[0])):
            yield f"{path} must accept {len(parts[0])} positional argument(s)"
    elif _is_collection(match):
        for item in value:
            yield from _wrong_types(item, parts[0], f"each item of {path}")
    elif isinstance(value, msgspec.Struct) and match not in (Any, msgspec.Struct):
        yield from _wrong_fields(value, match, f"{path}.")


def _has_type(value: object, expected: Any) -> bool:
    """Judge a value without its contents."""
    if expected is Any:
        return True
    if expected is bool:
        return isinstance(value, int)
    if get_origin(expected) is type:
        return isinstance(value, type) and issubclass(value, get_args(expected))
    if _is_collection(expected):
        # A string in place of a list of them would be taken letter by letter.
        return isinstance(value, Collection) and not isinstance(value, str | bytes)
    return isinstance(value, get_origin(expected) or expected)


def _is_collection(annotation: Any) -> bool:
    origin = get_origin(annotation)
    return origin not in (None, Mapping) and issubclass(origin, Collection)


def _describe(annotation: Any) -> str:
    origin = get_origin(annotation)
    if origin is type:
        return "a subclass of msgspec.Struct"
    if _is_collection(annotation):
        return "a list or tuple"
    names = {NoneType: "None", Mapping: "a dict", Callable: "a function"}
    name = (origin or annotation).__name__
    article = "an" if name[0] in "aeiouAEIOU" else "a"
    return names.get(origin or annotation, f"{article} {name}")


def _accepts(function: Callable[..., object], count: int) -> bool:
    try:
        inspect.signature(function, follow_wrapped=False).bind(*range(count))
    except TypeError:
        return False
    except ValueError:
        pass  # A compiled function may have no signature.
    return True


def _wrong_options_model(descriptor: object) -> Iterator[str]:
    if not isinstance(descriptor, Plugin):
        return
    model = descriptor.options
    if not model.__struct_config__.frozen:
        yield f"{model.__name__} must be frozen (frozen=True)"
    try:
        fields = msgspec.structs.fields(model)
    except (NameError, TypeError) as exc:
        yield f"cannot resolve the annotations on {model.__name__}: {exc}"
        return
    for field in fields:
        if field.required:
            yield (
                f"{model.__name__}.{field.name} needs a default; plugins must work "
                "without any options"
            )


def _wrong_names(descriptor: Any) -> Iterator[str]:
    """Describe the fields whose text must name something, and does not."""
    if not descriptor.name:
        yield "name must not be empty"
    if isinstance(descriptor, CommandPlugin) and not _TARGET.match(descriptor.target):
        yield "target must have the form 'module:name'"
