"""Stateless validation of URLs and versions."""

from __future__ import annotations

import re
from collections.abc import Iterable
from urllib.parse import urlsplit

from revstore import errors

_VERSION = re.compile(r"(\d+)\.(\d+)(?:\.(\d+))?")


def check_peer_urls(urls: Iterable[str]) -> tuple[str, ...]:
    """Validate and sort the peer URLs of a member, as etcd does.

    Raises:
        ApiError: MEMBER_BAD_URLS.
    """
    sorted_urls = tuple(sorted(urls))
    if not sorted_urls or not all(is_peer_url(url) for url in sorted_urls):
        raise errors.MEMBER_BAD_URLS.fresh()
    return sorted_urls


def is_peer_url(url: str) -> bool:
    """True for ``http(s)://host:port`` without a path, and unix sockets."""
    if url != url.strip():
        return False
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        return False
    if parts.scheme in ("unix", "unixs"):
        return bool(parts.netloc or parts.path)
    if parts.scheme not in ("http", "https"):
        return False
    return bool(parts.hostname) and port is not None and not parts.path


def parse_version(text: str) -> tuple[int, int]:
    """Return major and minor version of ``X.Y`` or ``X.Y.Z``.

    Raises:
        ApiError: WRONG_DOWNGRADE_VERSION_FORMAT.
    """
    match = _VERSION.fullmatch(text)
    if match is None:
        raise errors.WRONG_DOWNGRADE_VERSION_FORMAT.fresh()
    return int(match[1]), int(match[2])
