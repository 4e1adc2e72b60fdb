"""URL parsing for this transport."""

from __future__ import annotations

from revstore_net import addresses
from revstore_net.addresses import Address

_FORMS = "use http://HOST:PORT, https://HOST:PORT or unix:///PATH"
_TLS = {"http": False, "https": True}


def parse_listen_url(url: str) -> Address:
    """Parse a URL to listen on.

    Raises:
        ConfigError: the URL is invalid; the message shows the valid forms.
    """
    return addresses.parse_url(url, _TLS, _FORMS, "listen URL")


def parse_url(url: str) -> Address:
    """Parse a URL to connect to.

    Raises:
        ConfigError: the URL is invalid; the message shows the valid forms.
    """
    return addresses.parse_url(url, _TLS, _FORMS)
