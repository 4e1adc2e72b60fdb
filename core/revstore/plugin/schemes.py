"""The URL schemes of the shipped transports, and which schemes use TLS."""

from __future__ import annotations

SCHEMES = ("http", "https", "unix", "unixs", "tcp", "tcps")
"""URL schemes that are supported regardless of plugins."""
TLS_SCHEMES = ("https", "unixs", "tcps")


def has_tls(url: str) -> bool:
    """Return whether a URL's scheme uses TLS, also if a plugin defines the scheme."""
    scheme = url.partition(":")[0]
    if scheme in SCHEMES:
        return scheme in TLS_SCHEMES
    from revstore.plugin.manager import PluginManager

    transports = PluginManager().transport_capabilities()
    return any(each.tls and scheme in each.tls_schemes for each in transports)
