"""Parses URLs to listen on and to connect to."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from urllib.parse import urlsplit

import msgspec

from revstore.common.paths import absolute_path
from revstore.errors import ConfigError


class Address(msgspec.Struct, frozen=True):
    """A parsed URL."""

    url: str
    scheme: str
    host: str = ""
    port: int = 0
    path: str = ""
    tls: bool = False
    """True if the connection is encrypted."""

    def bound_url(self, port: int) -> str:
        """Return the URL with the port that was bound."""
        if self.path:
            return self.url
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.scheme}://{host}:{port}"


def parse_url(
    url: str, schemes: Mapping[str, bool], forms: str, what: str = "URL"
) -> Address:
    """Parse a URL. ``schemes`` maps each scheme to whether it is encrypted.

    Raises:
        ConfigError: the URL is invalid; the message shows the valid ``forms``.
    """
    if url.startswith("unix://"):
        path = url.removeprefix("unix://")
        if not path:
            raise ConfigError(f"{what} {url!r} has no path; {forms}")
        return Address(url=url, scheme="unix", path=str(absolute_path(path)))
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
        # Check the name here, because a resolver error would not include the URL.
        (host or "").encode("idna")
    except ValueError as error:
        raise ConfigError(f"{what} {url!r}: {error}; {forms}") from error
    scheme = parts.scheme
    if scheme not in schemes:
        raise ConfigError(f"{what} {url!r} has no known scheme; {forms}")
    if parts.path not in ("", "/") or parts.query or parts.username:
        raise ConfigError(f"{what} {url!r} has more than host and port; {forms}")
    if not host:
        raise ConfigError(f"{what} {url!r} has no host; {forms}")
    if port is None:
        raise ConfigError(f"{what} {url!r} has no port; {forms}")
    return Address(url, scheme, host, port, tls=schemes[scheme])


def numeric_host(address: Address) -> str:
    """Return one address to listen on; a name with two would need two ports.

    Raises:
        ConfigError: the name cannot be resolved.
    """
    try:
        infos = socket.getaddrinfo(address.host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        raise ConfigError(
            f"URL {address.url!r}: no address for {address.host!r}"
        ) from error
    hosts = [str(entry[4][0]) for entry in infos]
    return next((host for host in hosts if ":" not in host), hosts[0])


def unix_socket_in_use(path: str) -> bool:
    """Return True if a server is listening on a Unix socket."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        try:
            probe.connect(path)
        except OSError:
            return False
    return True


def name_of(infos: object) -> str:
    """Format the ``peername`` of a socket for the log."""
    if isinstance(infos, tuple):
        host, port = infos[0], infos[1]
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return f"unix:{infos or ''}"
