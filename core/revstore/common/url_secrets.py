"""Splits URLs that may contain credentials, and keeps those out of all output."""

from __future__ import annotations

import os
import re
from typing import NamedTuple
from urllib.parse import unquote

from revstore.redaction import add_secret

# Access keys are often pasted without escaping, and may contain "/".
_URL = re.compile(
    r"(?s)(?P<scheme>[A-Za-z][\w+.-]*)://"
    r"(?:(?P<user>[^:/@?]*):(?P<password>[^?]*)@)?"
    r"(?P<location>[^?]*)(?:\?(?P<query>.*))?"
)
_SECRET_NAMES = "(?i:secret|password|token|key|sig|sas|credential)"

_SCHEME = r"\W?[A-Za-z][\w+.-]*(?:[:;]+[/\\]++|//++)"
_MISTYPED = (
    # Before an "@": after a user, or else after a scheme.
    rf"(?s)^(?:{_SCHEME}|(?!{_SCHEME}))[^:@]*:(.+)@",
    rf"(?s)^{_SCHEME}([^:@]+)@",
    # After a user, if the "@" is missing or was mistyped.
    rf"^{_SCHEME}[^:/@?]*:(?!\d*(?:[/?]|$))([^@?]+)(?:\?[^@]*)?$",
    # A parameter, after any separator.
    rf"[?&;#,\s](?>[\w-]*?{_SECRET_NAMES})[\w-]*+\s*[=:]\s*([^&]+)",
)


class SplitUrl(NamedTuple):
    """The parts of a URL. Only ``location`` is still percent-encoded."""

    scheme: str
    user: str
    password: str
    location: str
    query: dict[str, str]

    @property
    def public(self) -> str:
        """The URL without credentials and parameters."""
        return f"{self.scheme}://{self.location}"


def split_url(text: object) -> SplitUrl | None:
    """Split a URL, or return None for any other value. Both hide their secrets."""
    if isinstance(text, str | os.PathLike):
        _hide_mistyped(os.fsdecode(text).strip())
    match = _URL.fullmatch(text.strip()) if isinstance(text, str) else None
    if match is None:
        return None
    parts = match.groupdict("")
    pairs = [pair.partition("=")[::2] for pair in parts["query"].split("&") if pair]
    secrets = [value for name, value in pairs if re.search(_SECRET_NAMES, name)]
    for secret in (parts["password"], *secrets):
        if secret.lower() not in ("true", "false"):
            add_secret([secret, unquote(secret)])
    return SplitUrl(
        parts["scheme"].lower(),
        unquote(parts["user"]),
        unquote(parts["password"]),
        parts["location"],
        {unquote(name): unquote(value) for name, value in pairs},
    )


def _hide_mistyped(text: str) -> None:
    """Register whatever would be a credential if ``text`` is a URL with a typo."""
    if re.match(r"(?i)(?:file:|~|\.*/)[^?]*$", text):
        return  # In a path, "@" and ":" are ordinary characters.
    for secret in (found for form in _MISTYPED for found in re.findall(form, text)):
        if secret.lower() not in ("true", "false"):
            # Messages show it as a part of a path, or cut off at a separator.
            parts = re.split("[?&#]", secret)
            add_secret([secret, unquote(secret), os.path.normpath(secret), *parts])
