"""Parsing and formatting for setting values. Invalid input raises ValueError."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Mapping
from enum import StrEnum
from typing import Any
from urllib.parse import urlsplit

from revstore.common.durations import format_seconds, parse_seconds
from revstore.common.paths import absolute_path
from revstore.errors import UsageError

SCHEMES = ("http", "https", "unix", "unixs", "tcp", "tcps")
"""URL schemes that are supported regardless of plugins."""
TLS_SCHEMES = ("https", "unixs", "tcps")
_TRUE = ("1", "t", "T", "TRUE", "true", "True")
_FALSE = ("0", "f", "F", "FALSE", "false", "False")
_INTEGER_LIMIT = 2**63


class Format(StrEnum):
    """The syntax of a setting's value."""

    TEXT = "text"
    PATH = "path"
    """Converted to an absolute path; may be empty."""
    INTEGER = "integer"
    BOOLEAN = "boolean"
    DURATION = "duration"
    LIST = "list"
    """Comma-separated strings."""
    BIND_URLS = "listen URLs"
    URLS = "URLs"
    CLUSTER = "name=URL list"
    GATES = "name=boolean list"
    RETENTION = "retention"
    """Duration, hours or revisions; kept as text until the mode is known."""


def parse_value(fmt: Format, text: str) -> Any:
    """Parse a flag or environment variable, using etcd's syntax."""
    return _PARSERS[fmt](text)


def convert_toml(fmt: Format, value: Any) -> Any:
    """Convert a value from a TOML file, rejecting the wrong type."""
    if fmt is Format.BOOLEAN:
        if not isinstance(value, bool):
            raise ValueError(f"expected true or false without quotes, not {value!r}")
        return value
    if fmt is Format.INTEGER:
        if not isinstance(value, int) or isinstance(value, bool):
            raise ValueError(f"expected an integer without quotes, not {value!r}")
        return _check_int64(value)
    if fmt is Format.RETENTION and isinstance(value, int):
        return parse_value(fmt, str(value))
    if fmt is Format.GATES and isinstance(value, Mapping):
        return {
            str(name): convert_toml(Format.BOOLEAN, on) for name, on in value.items()
        }
    if isinstance(value, str):
        return parse_value(fmt, value)
    if fmt is Format.DURATION:
        raise ValueError(f"expected a quoted duration like '5s', not {value!r}")
    if isinstance(value, list) and fmt in _LIST_FORMATS:
        if not all(isinstance(part, str) for part in value):
            raise ValueError("every list item must be a string")
        return parse_value(fmt, ",".join(value))
    expected = "a string or a list of strings" if fmt in _LIST_FORMATS else "a string"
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
    if fmt in _LIST_FORMATS:
        return ",".join(value)
    return str(value)


def host_and_port(url: str) -> tuple[str, int]:
    """Return the host and port of a validated URL."""
    parts = urlsplit(url)
    return parts.hostname or "", parts.port or 0


def _boolean(text: str) -> bool:
    if text not in _TRUE + _FALSE:
        raise ValueError(f"{text!r} is neither true nor false")
    return text in _TRUE


def _integer(text: str) -> int:
    # Go treats a leading zero as octal.
    base = 8 if re.fullmatch(r"[+-]?0[0-7_]+", text) else 0
    try:
        value = int(text, base)
    except ValueError:
        raise ValueError(f"{text!r} is not an integer") from None
    return _check_int64(value)


def _check_int64(value: int) -> int:
    if not -_INTEGER_LIMIT <= value < _INTEGER_LIMIT:
        raise ValueError(f"{value} does not fit in 64 bits")
    return value


def _path(text: str) -> str:
    try:
        return str(absolute_path(text)) if text else ""
    except UsageError as exc:
        raise ValueError(str(exc)) from exc


def _list(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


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
    if parts.path or parts.query or parts.fragment or parts.username:
        raise ValueError(f"{url!r} must end after the port")
    return url


def _cluster(text: str) -> dict[str, tuple[str, ...]]:
    members: dict[str, tuple[str, ...]] = {}
    for part in _list(text):
        name, equals, url = part.partition("=")
        if not equals or not name:
            raise ValueError(f"{part!r} is not of the form name=http://host:2380")
        members[name] = (*members.get(name, ()), _url(url))
    return members


def _gates(text: str) -> dict[str, bool]:
    gates = {}
    for part in _list(text):
        name, equals, value = part.partition("=")
        if not equals:
            raise ValueError(f"{part!r} is not of the form Name=true or Name=false")
        gates[name.strip()] = _boolean(value.strip())
    return gates


def parse_retention(mode: str, text: str) -> float:
    """Return how much history to keep, in revisions or (periodic mode) seconds."""
    if mode == "revision":
        value: float = _integer(text)
    else:
        try:
            value = int(text or "0") * 3600.0
        except ValueError:
            value = parse_seconds(text)
    if value < 0:
        raise ValueError(f"{text!r} is negative")
    return value


_LIST_FORMATS = (
    Format.LIST,
    Format.BIND_URLS,
    Format.URLS,
    Format.CLUSTER,
    Format.GATES,
)

_PARSERS: dict[Format, Callable[[str], Any]] = {
    Format.TEXT: str,
    Format.PATH: _path,
    Format.INTEGER: _integer,
    Format.BOOLEAN: _boolean,
    Format.DURATION: parse_seconds,
    Format.LIST: _list,
    Format.BIND_URLS: _bind_urls,
    Format.URLS: _urls,
    Format.CLUSTER: _cluster,
    Format.GATES: _gates,
    Format.RETENTION: str,
}
