"""The URL schemes that a server passes to a transport."""

from __future__ import annotations

from revstore.interfaces.plugin_tools import UNIX_SCHEMES
from revstore.interfaces.transport import TransportCapabilities
from revstore.plugin.schemes import TLS_SCHEMES


def all_schemes(capabilities: TransportCapabilities) -> list[str]:
    """Return the declared schemes. In place of a missing one, a server uses etcd's."""
    schemes = list(capabilities.channel_schemes) or ["http"]
    if capabilities.tls and not any(has_tls(capabilities, s) for s in schemes):
        schemes.append("https")
    return schemes


def has_tls(capabilities: TransportCapabilities, scheme: str) -> bool:
    return scheme in TLS_SCHEMES or scheme in capabilities.tls_schemes


def network_scheme(capabilities: TransportCapabilities, *, tls: bool) -> str:
    """Return the first scheme with a host and port, or "" if there is none."""
    schemes = (s for s in all_schemes(capabilities) if s not in UNIX_SCHEMES)
    return next((s for s in schemes if has_tls(capabilities, s) == tls), "")


def with_scheme(url: str, scheme_of: str) -> str:
    """Return ``url`` with the scheme of another URL."""
    return f"{scheme_of.partition(':')[0]}:{url.partition(':')[2]}"
