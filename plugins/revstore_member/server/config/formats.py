"""Parsing and formatting for setting values. Invalid input raises ValueError."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from typing import Any
from urllib.parse import urlsplit

from revstore.common.durations import format_seconds, parse_seconds
from revstore.common.paths import absolute_path
from revstore.common.quantities import (
    parse_boolean,
    parse_integer,
    parse_milliseconds,
    parse_size,
    parse_whole_seconds,
    parse_years,
)
from revstore.errors import UsageError
from revstore.plugin.schemes import SCHEMES
from revstore.plugin.sources import BUILTIN, installed_sources
from revstore_member.server.config.unsupported import GATES


class Format(StrEnum):
    """The syntax of a setting's value."""

    TEXT = "text"
    NAME = "name"
    """A word whose letter case does not matter."""
    PLUGIN = "plugin"
    PLUGINS = "list of plugins"
    PATH = "path"
    """Converted to an absolute path; may be empty."""
    OUTPUT = "output"
    """A path, "stdout" or "stderr"; may be empty."""
    INTEGER = "integer"
    SIZE = "size"
    MILLISECONDS = "milliseconds"
    SECONDS = "seconds"
    YEARS = "years"
    BOOLEAN = "boolean"
    DURATION = "duration"
    LIST = "list"
    """Comma-separated strings."""
    COMMON_NAMES = "list of names"
    """A list whose items may contain commas and spaces."""
    HOST_NAMES = "list of hosts"
    """A list whose items in a file contain neither commas nor spaces."""
    BIND_URLS = "listen URLs"
    URLS = "URLs"
    CLUSTER = "name=URL list"
    GATES = "name=boolean list"
    TOKEN = "type and options"
    """A word, followed by comma-separated ``name=value`` pairs."""
    RETENTION = "retention"
    """Duration, hours or revisions; kept as text until the mode is known."""

    @property
    def is_list(self) -> bool:
        return self in _LIST_FORMATS

    @property
    def plain(self) -> Format:
        """The format that this one extends with units or other spellings."""
        if self in (Format.SIZE, Format.MILLISECONDS, Format.SECONDS, Format.YEARS):
            return Format.INTEGER
        if self in (Format.NAME, Format.PLUGIN, Format.TOKEN):
            return Format.TEXT
        if self is Format.OUTPUT:
            return Format.PATH
        if self is Format.PLUGINS:
            return Format.LIST
        return Format.LIST if self in ALLOW_LIST_FORMATS else self


def parse_value(fmt: Format, text: str) -> Any:
    """Parse a flag or environment variable, using etcd's syntax."""
    return _PARSERS[fmt](text)


def parse_items(fmt: Format, items: Sequence[str]) -> Any:
    """Parse a list from a file. As in etcd, a name in it is never split or trimmed."""
    if fmt is Format.COMMON_NAMES:
        return tuple(items)
    for item in items if fmt is Format.HOST_NAMES else ():
        if item.strip() and re.search(r"[,\s]", item):
            raise ValueError(
                f"{item!r} is not a host name; make each name an item, without spaces"
            )
    return parse_value(fmt, ",".join(items))


def convert_toml(fmt: Format, value: Any) -> Any:
    """Convert a value from a TOML file. Strings have the syntax of flags."""
    if isinstance(value, str):
        return parse_value(fmt, value)
    if fmt is Format.BOOLEAN:
        if not isinstance(value, bool):
            raise ValueError(f"expected true or false, not {value!r}")
        return value
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    if fmt in _NUMBER_FORMATS:
        if not is_number:
            raise ValueError(f"expected an integer, not {value!r}")
        if isinstance(value, float) and value < 1000:
            # TOML has already turned 1.000, a thousand in much of the world, into 1.0.
            raise ValueError(f"{value!r} is not an integer; write it without a point")
        return parse_value(fmt, str(value))
    if fmt is Format.DURATION:
        if not is_number or value != 0:
            raise ValueError(f"expected a quoted duration like '5s', not {value!r}")
        return 0.0
    if fmt is Format.GATES and isinstance(value, Mapping):
        return {
            _gate(name): convert_toml(Format.BOOLEAN, value[name]) for name in value
        }
    if fmt is Format.CLUSTER and isinstance(value, Mapping):
        return {name: convert_toml(Format.URLS, value[name]) for name in value}
    if isinstance(value, list) and fmt.is_list:
        if not all(isinstance(part, str) for part in value):
            raise ValueError("every list item must be a string")
        return parse_items(fmt, value)
    expected = "a string or a list of strings" if fmt.is_list else "a string"
    raise ValueError(f"expected {expected}, not {value!r}")


def format_value(fmt: Format, value: Any) -> str:
    """Format a value in flag syntax; the inverse of ``parse_value``."""
    if fmt is Format.BOOLEAN:
        return "true" if value else "false"
    if fmt is Format.DURATION:
        return format_seconds(value)
    if fmt is Format.CLUSTER:
        pairs = [(name, url) for name, urls in value.items() for url in urls]
        return ",".join(f"{name}={url}" for name, url in pairs)
    if fmt is Format.GATES:
        return ",".join(f"{name}={str(on).lower()}" for name, on in value.items())
    if fmt.is_list:
        return ",".join(value)
    return str(value)


def host_and_port(url: str) -> tuple[str, int]:
    """Return the host and port of a validated URL."""
    parts = urlsplit(url)
    return parts.hostname or "", parts.port or 0


def _name(text: str) -> str:
    return text.strip().lower()


def _plugin(text: str) -> str:
    """Return a name in the letter case of the installed plugin, if there is one."""
    name = text.strip()
    if name in BUILTIN:
        return name
    known = [*BUILTIN, *(source.name for source in installed_sources({}))]
    matches = (other for other in known if other.lower() == name.lower())
    return name if name in known else next(matches, name)


def _plugins(text: str) -> tuple[str, ...]:
    names = tuple(map(_plugin, _list(text)))
    if len(set(names)) < len(names):
        raise ValueError(f"{text!r} names a plugin twice")
    return names


def _token(text: str) -> str:
    kind, comma, options = text.partition(",")
    return _name(kind) + comma + "".join(map(str.strip, re.split("([,=])", options)))


def _path(text: str) -> str:
    if "\0" in text:
        raise ValueError(f"{text!r} contains a NUL character")
    try:
        return str(absolute_path(text)) if text else ""
    except UsageError as exc:
        raise ValueError(str(exc)) from exc


def _output(text: str) -> str:
    """Read a destination as ``log-outputs`` does; never take a word for a file's name."""
    words = [_name(word) for word in text.split(",")]
    if len(words) == 1 and words[0] in _STREAMS:
        return _STREAMS[words[0]]
    if any(word in (*_STREAMS, *_NO_FILES) for word in words):
        raise ValueError(
            f"{text!r} is not one file, stdout or stderr; systemd passes those two "
            "streams to the journal, and an empty value means none"
        )
    return _path(text.removeprefix("file://"))


def _list(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


def _common_names(text: str) -> tuple[str, ...]:
    names = _list(text)
    if re.search(r",\s", text) and any(" " in name for name in names):
        raise ValueError(
            f"{text!r} could be one name or several; separate names without spaces, or "
            'use a list in a configuration file, as in ["ops, Example Inc"]'
        )
    return names


def _urls(text: str) -> tuple[str, ...]:
    return tuple(_url(url) for url in _list(text))


def _bind_urls(text: str) -> tuple[str, ...]:
    urls = _urls(text)
    for url in urls:
        host, _ = host_and_port(url)
        try:
            if host != "localhost" and not url.startswith("unix"):
                ipaddress.ip_address(host.partition("%")[0])
        except ValueError:
            hint = "use an IP address (0.0.0.0 for all interfaces) or localhost"
            raise ValueError(f"cannot listen on {url!r}: {hint}") from None
    return urls


def _url(url: str) -> str:
    """Check that a URL has a scheme, host and port but no path, as in etcd."""
    scheme, colon, rest = url.partition(":")
    url = f"{scheme.lower()}{colon}{rest}"
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError as exc:
        raise ValueError(f"{url!r} is not a URL: {exc}") from None
    if parts.scheme in ("unix", "unixs"):
        if not parts.netloc and not parts.path:
            raise ValueError(f"{url!r} has no path; try unix:///run/revstore.sock")
        return url
    # Other schemes may belong to a transport plugin; see ``plugin_problems``.
    if parts.scheme not in SCHEMES and "://" not in url:
        raise ValueError(
            f"{url!r} must start with http://, https://, tcp://, tcps:// or unix://"
        )
    if not parts.hostname:
        raise ValueError(f"{url!r} has no host; try http://127.0.0.1:2379")
    if port is None:
        raise ValueError(f"{url!r} has no port; try {url.rstrip('/')}:2379")
    if parts.path.strip("/") or parts.query or parts.fragment:
        shown = re.sub(r"(?s)([?#]).+", r"\1...", url)  # It may be a token.
        raise ValueError(f"{shown!r} must end after the port")
    return url.rstrip("/")


def _cluster(text: str) -> dict[str, tuple[str, ...]]:
    members: dict[str, list[str]] = {}
    for part in _list(text):
        name, equals, url = map(str.strip, part.partition("="))
        if not equals or not name:
            raise ValueError(f"{part!r} is not of the form name=http://host:2380")
        members.setdefault(name, []).append(_url(url))
    return {name: tuple(urls) for name, urls in members.items()}


def _gates(text: str) -> dict[str, bool]:
    gates = {}
    for part in _list(text):
        name, equals, value = part.partition("=")
        if not equals:
            raise ValueError(f"{part!r} is not of the form Name=true or Name=false")
        gates[_gate(name)] = parse_boolean(value)
    return gates


def _gate(name: str) -> str:
    return next((gate for gate in GATES if gate.lower() == _name(name)), name.strip())


def parse_retention(mode: str, text: str) -> float:
    """Return how much history to keep, in revisions or (periodic mode) seconds."""
    if mode == "revision":
        value: float = parse_integer(text)
    else:
        is_hours = re.fullmatch(r"\s*[+-]?\d[\d_]*\s*", text)
        value = parse_seconds(f"{int(text)}h" if is_hours else text.strip() or "0")
    if value < 0:
        raise ValueError(f"{text!r} is negative")
    return value


_STREAMS = {
    **dict.fromkeys(("stdout", "/dev/stdout", "-"), "stdout"),
    **dict.fromkeys(("stderr", "/dev/stderr", "default"), "stderr"),
}
_NO_FILES = ("systemd/journal", "true", "false", "yes", "no", "on", "off", "none")
_NUMBER_FORMATS = (
    Format.INTEGER,
    Format.SIZE,
    Format.MILLISECONDS,
    Format.SECONDS,
    Format.YEARS,
    Format.RETENTION,
)
ALLOW_LIST_FORMATS = (Format.COMMON_NAMES, Format.HOST_NAMES)
_LIST_FORMATS = (
    *ALLOW_LIST_FORMATS,
    Format.LIST,
    Format.PLUGINS,
    Format.BIND_URLS,
    Format.URLS,
    Format.CLUSTER,
    Format.GATES,
)

_PARSERS: dict[Format, Callable[[str], Any]] = {
    Format.TEXT: str,
    Format.PATH: _path,
    Format.OUTPUT: _output,
    Format.NAME: _name,
    Format.PLUGIN: _plugin,
    Format.PLUGINS: _plugins,
    Format.TOKEN: _token,
    Format.INTEGER: parse_integer,
    Format.SIZE: parse_size,
    Format.MILLISECONDS: parse_milliseconds,
    Format.SECONDS: parse_whole_seconds,
    Format.YEARS: parse_years,
    Format.BOOLEAN: parse_boolean,
    Format.DURATION: parse_seconds,
    Format.LIST: _list,
    Format.HOST_NAMES: _list,
    Format.COMMON_NAMES: _common_names,
    Format.BIND_URLS: _bind_urls,
    Format.URLS: _urls,
    Format.CLUSTER: _cluster,
    Format.GATES: _gates,
    Format.RETENTION: str,
}
