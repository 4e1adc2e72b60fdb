"""URL parsing for this transport."""

from __future__ import annotations

from revstore_net import addresses
from revstore_net.addresses import Address

_FORMS = "use tcp://HOST:PORT, tcps://HOST:PORT (TLS) or unix:///PATH"
_TLS = {"tcp": False, "http": False, "tcps": True, "https": True}
"""Schemes; http and https are allowed because etcd's flags use them."""

__all__ = ["Address", "parse_url"]


def parse_url(url: str) -> Address:
    """Parse a URL.

    Raises:
        ConfigError: the URL is invalid; the message shows the valid forms.
    """
    return addresses.parse_url(url, _TLS, _FORMS)
