"""Keeps passwords out of the settings that are shown, logged or sent to clients."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from revstore.redaction import add_passwords
from revstore_member.server.config.formats import Format

_URL_FORMATS = (Format.BIND_URLS, Format.URLS, Format.CLUSTER)
_ADDRESS_LISTS = ("discovery-endpoints",)
"""Settings whose items are URLs, or hosts and ports."""
_WITH_CREDENTIALS = ("restore-from",)
"""Settings whose URLs need credentials. These are redacted wherever they appear."""

_PASSWORD_IN_URL = re.compile(r"://[^:/@\s]*:[^/\s]*@")
_SOCKET_PATH = re.compile(r"(?i)unixs?:(?://)?+[^:/]*(?:/.*)?")


def hide_passwords(raw: object) -> None:
    """Redact the passwords in a value's URLs and connection strings from now on."""
    for text in _texts(raw):
        add_passwords(text)


def check_no_password(name: str, fmt: Format, raw: object) -> None:
    """Raise ValueError if a value has credentials. The message does not quote them."""
    if name in _WITH_CREDENTIALS:
        return
    for text in _texts(raw):
        if fmt in _URL_FORMATS or name in _ADDRESS_LISTS:
            is_exposed = _has_user(text, is_named=fmt is Format.CLUSTER)
        else:
            is_exposed = bool(_PASSWORD_IN_URL.search(text))
        if is_exposed:
            raise ValueError(
                "a URL here must have no user or password, because others can read "
                "this setting; remove them, together with the '@'"
            )


def _has_user(urls: str, *, is_named: bool) -> bool:
    # A password may contain any separator, but its "@" is always in some item.
    for item in urls.split(","):
        _, equals, rest = item.partition("=")
        url = rest if is_named and equals and "://" in rest else item
        if "@" in url and not _SOCKET_PATH.fullmatch(url.strip()):
            return True
    return False


def _texts(raw: object) -> Iterator[str]:
    if isinstance(raw, str):
        yield raw
    elif isinstance(raw, Mapping | list):
        for item in raw.values() if isinstance(raw, Mapping) else raw:
            yield from _texts(item)
