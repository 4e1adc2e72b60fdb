"""URL parsing and conversion to grpcio targets."""

from __future__ import annotations

from revstore_net import addresses
from revstore_net.addresses import Address, numeric_host

_FORMS = "use http://HOST:PORT, https://HOST:PORT or unix:///PATH"
_TLS = {"http": False, "https": True}


def parse_listen_url(url: str) -> Address:
    """Parse a URL to listen on.

    Raises:
        ConfigError: the URL is invalid; the message shows the valid forms.
    """
    return addresses.parse_url(url, _TLS, _FORMS, "listen URL")


def target_of(address: Address) -> str:
    """Return the target of a grpcio channel: ``host:port`` or ``unix:path``."""
    return _target(address, address.host)


def bind_target_of(address: Address) -> str:
    """Return the address that grpcio binds.

    If a name has several addresses, grpcio succeeds when it can bind one of them. So
    one is chosen here, and "already in use" is reported as an error.

    Raises:
        ConfigError: the name cannot be resolved.
    """
    return _target(address, "" if address.path else numeric_host(address))


def _target(address: Address, host: str) -> str:
    if address.path:
        return f"unix:{address.path}"
    return f"[{host}]:{address.port}" if ":" in host else f"{host}:{address.port}"
