"""Splits URLs that may contain credentials, and keeps those out of all output."""

from __future__ import annotations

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
_SECRET_NAME = re.compile(r"(?i)secret|password|token|key|sig|sas|credential")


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
    """Split a URL and register its secrets; return None for any other value."""
    match = _URL.fullmatch(text.strip()) if isinstance(text, str) else None
    if match is None:
        return None
    parts = match.groupdict("")
    pairs = [pair.partition("=")[::2] for pair in parts["query"].split("&") if pair]
    secrets = [value for name, value in pairs if _SECRET_NAME.search(name)]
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
