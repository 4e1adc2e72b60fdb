"""Endpoint URLs, and the transports that connect to them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import cache

import msgspec

from revstore.common.paths import absolute_path
from revstore.common.urls import socket_path
from revstore.errors import UsageError
from revstore.interfaces.channel import Channel, ChannelOptions, ChannelTls
from revstore.plugin.manager import PluginManager
from revstore.plugin.schemes import has_tls
from revstore_library.client.owner_channel import OwnerChannel
from revstore_library.client.shared_files import SHARED_SCHEME, TRANSPORT, SharedFiles
from revstore_library.client.values import Member

SCHEMES = {
    "http": "grpc",
    "https": "grpc",
    "unix": "grpc",
    "unixs": "grpc",
    "tcp": "tcp",
    "tcps": "tcp",
}
"""Default transport for each URL scheme."""


def parse_endpoints(
    endpoints: str | Sequence[str], *, secure: bool = False
) -> tuple[str, ...]:
    """Normalize endpoints to URLs; a bare HOST:PORT means gRPC. Raises: UsageError."""
    urls = []
    for text in endpoints.split(",") if isinstance(endpoints, str) else endpoints:
        url = text.strip().rstrip("/")
        if not url:
            continue
        if url.startswith(SHARED_SCHEME):
            urls.append(SharedFiles.from_endpoint(url).endpoint)
            continue
        # "unix:2379" is a host and port.
        if (path := socket_path(url)) and not url.partition(":")[2].isdecimal():
            urls.append(f"{url.partition(':')[0]}://{absolute_path(path)}")
            continue
        if "://" not in url:
            url = f"{'https' if secure else 'http'}://{url}"
        host, _, port = url.partition("://")[2].rpartition(":")
        if not (host and port.isdecimal()):
            raise UsageError(
                f"endpoint {text!r} is not of the form SCHEME://HOST:PORT, "
                "such as http://127.0.0.1:2379 or tcp://127.0.0.1:2379"
            )
        urls.append(url)
    if not urls:
        raise UsageError("specify at least one endpoint, such as http://127.0.0.1:2379")
    return tuple(dict.fromkeys(urls))


def shared_endpoint(directory: str) -> str | None:
    """Return the endpoint of a directory, if programs have it open as a shared store."""
    files = SharedFiles(absolute_path(directory))
    return files.endpoint if files.is_in_use() else None


def preferred_urls(
    members: Iterable[Member], current: Iterable[str] = ()
) -> tuple[str, ...]:
    """Return the members' client URLs, preferring the schemes used in ``current``.

    If all of ``current`` use TLS, so does the result, which may then omit members.
    """
    current = tuple(current)
    if any(url.startswith(SHARED_SCHEME) for url in current):
        return current  # Its member lists URLs on which it does not listen.
    schemes = tuple(f"{url.partition('://')[0]}://" for url in current)
    needs_tls = bool(current) and all(map(_has_tls, current))
    urls: list[str] = []
    for member in members:
        usable = [url for url in member.client_urls if not needs_tls or _has_tls(url)]
        preferred = [url for url in usable if url.startswith(schemes)]
        urls += preferred or usable
    return tuple(dict.fromkeys(urls))


def with_absolute_paths(tls: ChannelTls) -> ChannelTls:
    """Make the paths absolute, because the files are reloaded when they change."""
    names = ("trusted_ca_file", "cert_file", "key_file")
    files = {name: getattr(tls, name) for name in names}
    absolute = {name: str(absolute_path(file)) for name, file in files.items() if file}
    return msgspec.structs.replace(tls, **absolute)


def channel_opener(
    plugins: PluginManager, options: ChannelOptions, transport: str | None = None
) -> Callable[[str], Channel]:
    """Return a channel factory. By default, the URL scheme selects the transport.

    With TLS settings, it raises UsageError for a URL that has no TLS and is not local.
    """
    get_transport = cache(plugins.make_transport)

    def open_channel(url: str) -> Channel:
        if url.startswith(SHARED_SCHEME):
            files = SharedFiles.from_endpoint(url)
            return OwnerChannel(files, get_transport(TRANSPORT))
        scheme = url.partition("://")[0]
        name = transport or _transport_for(scheme, plugins)
        chosen = get_transport(name)
        is_safe = scheme == "unix" or scheme in chosen.capabilities.tls_schemes
        if options.tls is not None and not (is_safe or _has_tls(url)):
            raise UsageError(
                f"{url} would be used without TLS, although TLS settings were given; "
                "use a URL with TLS, such as https://HOST:PORT, or remove the settings "
                "(ctl and ui also read them from variables, such as ETCDCTL_CACERT)"
            )
        return chosen.open_channel(url, options)

    return open_channel


def _has_tls(url: str) -> bool:
    return has_tls(url)


def _transport_for(scheme: str, plugins: PluginManager) -> str:
    if scheme in SCHEMES:
        return SCHEMES[scheme]
    for name in plugins.names("transport"):
        if scheme in plugins.find("transport", name).capabilities.channel_schemes:
            return name
    raise UsageError(
        f"no transport supports {scheme}:// URLs; use one of {', '.join(SCHEMES)}, or "
        "install a plugin for it"
    )
