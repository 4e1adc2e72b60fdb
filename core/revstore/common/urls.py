"""Unix socket URLs, and the comparison of peer URLs."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from urllib.parse import urlsplit

from revstore.common.resolver import normalize_ip, resolve_all

UNIX_SCHEMES = {"unix": False, "unixs": True}
"""Maps each scheme to whether it uses TLS."""

_Endpoint = tuple[str, int | None, str]
"""Scheme, port, and host or socket path."""


def socket_path(url: str) -> str | None:
    """Return the path in ``unix[s]:PATH`` or ``unix[s]://PATH``; None for other URLs."""
    scheme, colon, rest = url.partition(":")
    return rest.removeprefix("//") if colon and scheme in UNIX_SCHEMES else None


def url_host(url: str) -> str:
    """Return a URL's host, or "" if it has none."""
    _, port, host = _endpoint(url)
    return "" if port is None else host


def same_urls(
    first: Iterable[str],
    second: Iterable[str],
    addresses: Mapping[str, Iterable[str]] | None = None,
) -> bool:
    """Return whether two lists name the same endpoints, however they are spelled.

    As in etcd, different hosts are equal if they resolve to the same address.
    ``addresses`` has the lookup results; without it, this may wait for the resolver.
    """
    ours, theirs = set(map(_endpoint, first)), set(map(_endpoint, second))
    if ours == theirs:
        return True
    if {endpoint[:2] for endpoint in ours} != {endpoint[:2] for endpoint in theirs}:
        return False
    known = addresses
    if known is None:
        known = resolve_all(host for _, port, host in ours ^ theirs if port is not None)

    def aliases(endpoint: _Endpoint) -> set[_Endpoint]:
        scheme, port, host = endpoint
        return {(scheme, port, alias) for alias in (host, *known.get(host, ()))}

    def are_among(endpoints: set[_Endpoint], others: set[_Endpoint]) -> bool:
        spellings = {alias for other in others for alias in aliases(other)}
        return all(aliases(endpoint) & spellings for endpoint in endpoints)

    return are_among(ours, theirs) and are_among(theirs, ours)


def _endpoint(url: str) -> _Endpoint:
    if (path := socket_path(url)) is not None:
        return url.partition(":")[0], None, path
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        return parts.scheme, parts.port, normalize_ip(host) or host
    except ValueError:
        return "", None, url
