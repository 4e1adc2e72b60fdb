"""URL parsing and address helpers."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from functools import partial
from urllib.parse import urlsplit

import msgspec

from revstore.common.paths import absolute_path
from revstore.errors import ConfigError

HTTP_SCHEMES = {"http": False, "https": True}


class Address(msgspec.Struct, frozen=True):
    """A parsed URL."""

    url: str
    scheme: str
    host: str = ""
    port: int = 0
    path: str = ""
    tls: bool = False

    def bound_url(self, port: int) -> str:
        """Return the URL with the port that was actually bound."""
        return (
            self.url if self.path else f"{self.scheme}://{host_port(self.host, port)}"
        )


def parse_url(
    url: str, schemes: Mapping[str, bool], hint: str, what: str = "URL"
) -> Address:
    """Parse a URL. ``schemes`` maps each supported scheme to whether it uses TLS.

    Raises:
        ConfigError: the URL is invalid. The message ends with ``hint``.
    """
    if url.startswith("unix://"):
        path = url.removeprefix("unix://")
        if not path:
            raise ConfigError(f"{what} {url!r} has no path; {hint}")
        return Address(url=url, scheme="unix", path=str(absolute_path(path)))
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
        # Check the name here, because a resolver error would not include the URL.
        (host or "").encode("idna")
    except ValueError as error:
        raise ConfigError(f"{what} {url!r}: {error}; {hint}") from error
    scheme = parts.scheme
    if scheme not in schemes:
        raise ConfigError(f"{what} {url!r} has an unsupported scheme; {hint}")
    if parts.path not in ("", "/") or parts.query or parts.username:
        raise ConfigError(f"{what} {url!r} must contain only a host and port; {hint}")
    if not host:
        raise ConfigError(f"{what} {url!r} has no host; {hint}")
    if port is None:
        raise ConfigError(f"{what} {url!r} has no port; {hint}")
    return Address(url, scheme, host, port, tls=schemes[scheme])


def parse_http_url(url: str, what: str = "URL") -> Address:
    """Parse a gRPC endpoint URL. Raises: ConfigError."""
    hint = "use http://HOST:PORT, https://HOST:PORT or unix:///PATH"
    return parse_url(url, HTTP_SCHEMES, hint, what)


parse_listen_url = partial(parse_http_url, what="listen URL")


def numeric_host(address: Address) -> str:
    """Resolve the host to a single IP address, so that each URL binds one socket.

    Raises:
        ConfigError: the name cannot be resolved.
    """
    try:
        infos = socket.getaddrinfo(address.host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        raise ConfigError(
            f"URL {address.url!r}: cannot resolve {address.host!r}"
        ) from error
    hosts = [str(entry[4][0]) for entry in infos]
    return next((host for host in hosts if ":" not in host), hosts[0])


def host_port(host: str, port: int) -> str:
    """Join a host and port, putting IPv6 addresses in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
