"""Parsing and formatting of setting values.

Invariants:

1. ``from_text`` parses flags and environment variables, with etcd's syntax.
2. ``from_value`` converts values of a TOML file, and rejects wrong types.
3. ``to_text`` is the inverse of ``from_text``.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from typing import Any
from urllib.parse import urlsplit

from revstore.common.durations import format_seconds, parse_seconds
from revstore.common.paths import absolute_path
from revstore.errors import UsageError

_TRUE = ("1", "t", "T", "TRUE", "true", "True")
_FALSE = ("0", "f", "F", "FALSE", "false", "False")
_INTEGER_LIMIT = 2**63


class Form(StrEnum):
    """Format of a setting's value."""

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


def from_text(form: Form, text: str) -> Any:
    """Parse the value of a flag or variable.

    Raises:
        ValueError: the text does not have the form; the message says what is wrong.
    """
    return _TEXT_READERS[form](text)


def from_value(form: Form, value: Any) -> Any:
    """Convert a value from a TOML file.

    Raises:
        ValueError: type or form is wrong; the message says what to write.
    """
    if form is Form.BOOLEAN:
        if not isinstance(value, bool):
            raise ValueError(f"write true or false without quotes, not {value!r}")
        return value
    if form is Form.INTEGER:
        if not isinstance(value, int) or isinstance(value, bool):
            raise ValueError(f"write an integer without quotes, not {value!r}")
        return _bounded(value)
    if form is Form.RETENTION and isinstance(value, int):
        return from_text(form, str(value))
    if form is Form.GATES and isinstance(value, Mapping):
        return {str(name): from_value(Form.BOOLEAN, on) for name, on in value.items()}
    if isinstance(value, str):
        return from_text(form, value)
    if form is Form.DURATION:
        raise ValueError(
            f"write a duration in quotes with a unit ('5s'), not {value!r}"
        )
    if isinstance(value, list) and form in _LISTS:
        if not all(isinstance(part, str) for part in value):
            raise ValueError("every item of the list must be a string in quotes")
        return from_text(form, ",".join(value))
    wanted = (
        "a text in quotes or a list of them" if form in _LISTS else "a text in quotes"
    )
    raise ValueError(f"write {wanted}, not {value!r}")


def to_text(form: Form, value: Any) -> str:
    """Format a value as for a flag."""
    if form is Form.BOOLEAN:
        return "true" if value else "false"
    if form is Form.DURATION:
        return format_seconds(value)
    if form is Form.CLUSTER:
        pairs = [(name, url) for name, urls in value.items() for url in urls]
        return ",".join(f"{name}={url}" for name, url in pairs)
    if form is Form.GATES:
        return ",".join(
            f"{name}={to_text(Form.BOOLEAN, value[name])}" for name in value
        )
    if form in _LISTS:
        return ",".join(value)
    return str(value)


def host_and_port(url: str) -> tuple[str, int]:
    """Return host and port of a valid http or https URL."""
    parts = urlsplit(url)
    return parts.hostname or "", parts.port or 0


def _boolean(text: str) -> bool:
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise ValueError(f"{text!r} is neither true nor false")


def _integer(text: str) -> int:
    # Go reads a number that begins with 0 as octal.
    base = 8 if re.fullmatch(r"[+-]?0[0-7_]+", text) else 0
    try:
        value = int(text, base)
    except ValueError:
        raise ValueError(f"{text!r} is not an integer") from None
    return _bounded(value)


def _bounded(value: int) -> int:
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
    return tuple(_checked_url(url) for url in _list(text))


def _bind_urls(text: str) -> tuple[str, ...]:
    urls = _urls(text)
    for url in urls:
        if url.startswith("unix"):
            continue
        host, _ = host_and_port(url)
        if host != "localhost" and not _is_address(host):
            raise ValueError(
                f"{url!r} is not a listen address: use an IP address or localhost, "
                "0.0.0.0 for all interfaces"
            )
    return urls


SCHEMES = ("http", "https", "unix", "unixs", "tcp", "tcps")
"""URL schemes that every server knows."""


def _checked_url(url: str) -> str:
    """Check that a URL has scheme, host and port but no path, as in etcd."""
    scheme, colon, rest = url.partition(":")
    url = f"{scheme.lower()}{colon}{rest}"
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError as exc:
        raise ValueError(f"{url!r} is not a URL: {exc}") from None
    if parts.scheme in ("unix", "unixs"):
        if not parts.netloc and not parts.path:
            raise ValueError(f"{url!r} has no path; write unix:///run/revstore.sock")
        return url
    # Other schemes are those of installed transports; see ``plugin_problems``.
    if parts.scheme not in SCHEMES and "://" not in url:
        raise ValueError(
            f"{url!r} must start with http://, https://, tcp://, tcps:// or unix://"
        )
    if not parts.hostname:
        raise ValueError(f"{url!r} has no host; write http://127.0.0.1:2379")
    if port is None:
        raise ValueError(f"{url!r} has no port; write {url.rstrip('/')}:2379")
    if parts.path or parts.query or parts.fragment or parts.username:
        raise ValueError(f"{url!r} must end after the port")
    return url


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return True


def _cluster(text: str) -> dict[str, tuple[str, ...]]:
    members: dict[str, tuple[str, ...]] = {}
    for part in _list(text):
        name, equals, url = part.partition("=")
        if not equals or not name:
            raise ValueError(f"{part!r} is not of the form name=http://host:2380")
        members[name] = (*members.get(name, ()), _checked_url(url))
    return members


def _gates(text: str) -> dict[str, bool]:
    gates = {}
    for part in _list(text):
        name, equals, value = part.partition("=")
        if not equals:
            raise ValueError(f"{part!r} is not of the form Name=true or Name=false")
        gates[name.strip()] = _boolean(value.strip())
    return gates


def retention(mode: str, text: str) -> float:
    """Return the seconds (mode periodic) or revisions (mode revision) to keep.

    Raises:
        ValueError: the text does not fit the mode.
    """
    if mode == "revision":
        value = _integer(text)
        if value < 0:
            raise ValueError(f"{text!r} is below 0")
        return value
    try:
        seconds = int(text or "0") * 3600.0
    except ValueError:
        seconds = parse_seconds(text)
    if seconds < 0:
        raise ValueError(f"{text!r} is below 0")
    return seconds


_LISTS: Sequence[Form] = (
    Form.LIST,
    Form.BIND_URLS,
    Form.URLS,
    Form.CLUSTER,
    Form.GATES,
)

_TEXT_READERS: dict[Form, Callable[[str], Any]] = {
    Form.TEXT: str,
    Form.PATH: _path,
    Form.INTEGER: _integer,
    Form.BOOLEAN: _boolean,
    Form.DURATION: parse_seconds,
    Form.LIST: _list,
    Form.BIND_URLS: _bind_urls,
    Form.URLS: _urls,
    Form.CLUSTER: _cluster,
    Form.GATES: _gates,
    Form.RETENTION: str,
}
