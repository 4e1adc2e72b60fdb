"""Client listeners for gRPC, HTTP and health probes."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from revstore.common import logs, open_file_limit
from revstore.errors import ConfigError
from revstore.hookspecs import TransportPlugin
from revstore.interfaces.transport import (
    ClientServer,
    ServeOptions,
    ServiceTable,
    Transport,
)
from revstore.plugin.manager import PluginManager
from revstore_member.api.http import HttpRoutes
from revstore_member.api.http_version import add_version
from revstore_member.server import features
from revstore_member.server.config.flags import MAX_UINT32, ServerConfig
from revstore_member.server.config.load import LoadedConfig
from revstore_member.server.hookspecs import Phase, Serving, Setup
from revstore_member.server.tls_settings import client_tls

LOG = logs.get(__name__)

GRPC_OVERHEAD_BYTES = 512 * 1024

HTTP_TRANSPORT = "grpc"
"""Serves the addresses that have only HTTP, unless the configured transport can."""


class Listener(msgspec.Struct):
    """A transport and the addresses that it listens on."""

    transport: Transport
    options: ServeOptions
    serves_rpc: bool
    serves_http_api: bool
    """If both are false, only health probes and metrics are served."""


def _serve_options(config: ServerConfig) -> ServeOptions:
    streams = config.max_concurrent_streams
    return ServeOptions(
        urls=config.listen_client_urls,
        request_bytes_max=config.max_request_bytes + GRPC_OVERHEAD_BYTES,
        concurrent_streams_max=0 if streams == MAX_UINT32 else streams,
        keepalive_min_time_s=config.grpc_keepalive_min_time,
        keepalive_interval_s=config.grpc_keepalive_interval,
        keepalive_timeout_s=config.grpc_keepalive_timeout,
        tls=client_tls(config),
    )


def make_listeners(loaded: LoadedConfig, plugins: PluginManager) -> list[Listener]:
    """Create a listener for each kind of URL in the configuration."""
    config, options = loaded.config, _serve_options(loaded.config)
    plugin_options = loaded.other_transport_options | {
        config.transport: loaded.plugin_options.get("transport", {})
    }
    urls_by_transport: dict[str, list[str]] = {config.transport: []}
    for url in options.urls:
        name = plugins.transport_for(url, config.transport)
        urls_by_transport.setdefault(name, []).append(url)
    listeners = []

    def add(name: str, urls: Sequence[str], *, rpc: bool, http: bool) -> None:
        if urls:
            transport = plugins.make_transport(name, plugin_options.get(name, {}))
            if options.tls is not None and not transport.capabilities.tls:
                raise ConfigError(
                    f"the transport {name!r} has no TLS and would serve in plaintext: "
                    "choose another transport, or remove cert-file and key-file"
                )
            tls, is_metrics = options.tls, not rpc and not http
            if tls and is_metrics and not config.metrics_skip_client_san_verification:
                tls = msgspec.structs.replace(tls, checks_address=True)  # As in etcd.
            listener_options = msgspec.structs.replace(options, urls=urls, tls=tls)
            listeners.append(Listener(transport, listener_options, rpc, http))

    has_http_urls = bool(config.listen_client_http_urls)
    for name, urls in urls_by_transport.items():
        is_main = name == config.transport
        add(name, tuple(urls), rpc=True, http=is_main and not has_http_urls)
    main = plugins.find("transport", config.transport)
    http_urls = config.listen_client_http_urls
    metrics_urls = config.listen_metrics_urls
    add(http_transport(main, http_urls), http_urls, rpc=False, http=True)
    add(http_transport(main, metrics_urls), metrics_urls, rpc=False, http=False)
    if not any(listener.transport.capabilities.http for listener in listeners):
        LOG.warn(
            "/health and other probes are not served; set listen-metrics-urls",
            transport=config.transport,
        )
    open_file_limit.divide(_descriptor_shares(listeners))
    return listeners


def http_transport(configured: TransportPlugin, urls: Sequence[str]) -> str:
    """Return the name of the transport for addresses that serve only HTTP."""
    capabilities = configured.capabilities
    schemes = {url.partition(":")[0] for url in urls}
    if capabilities.http_ports and schemes <= set(capabilities.channel_schemes):
        return configured.name
    return HTTP_TRANSPORT


def _descriptor_shares(listeners: Sequence[Listener]) -> int:
    """Count one share for all listeners that check descriptors, and one per other."""
    checks = [each.transport.capabilities.checks_descriptors for each in listeners]
    return max(any(checks) + checks.count(False), 1)


def groups_calls(listeners: Sequence[Listener]) -> bool:
    """Return whether all transports deliver concurrent calls in batches.

    Some, such as grpcio, deliver them one by one. In that case the log must not be
    synced on the event loop, because that would delay the next call.
    """
    return all(
        listener.transport.capabilities.groups_calls
        for listener in listeners
        if listener.serves_rpc
    )


def options_with_routes(listener: Listener, phase: Phase, setup: Setup) -> ServeOptions:
    """Return a listener's options, with the HTTP paths that it serves in this phase."""
    if listener.serves_rpc and not listener.serves_http_api:
        return listener.options
    origins = setup.flags["cors"]
    if listener.serves_http_api:
        routes = HttpRoutes(
            setup.flags["host-whitelist"], origins, accepts_options=True
        )
        if isinstance(phase, Serving):
            add_version(routes, phase.node.replica)
    else:
        # Probes and scrapes use a pod's address, which no host-whitelist can foresee.
        routes = HttpRoutes(origins=origins)
    features.installed().add_routes(
        routes, phase, setup, listener.options, serves_api=listener.serves_http_api
    )
    upload_paths = frozenset(routes.upload_paths)
    return msgspec.structs.replace(
        listener.options, http=routes, upload_paths=upload_paths
    )


async def listen(
    listener: Listener, table: ServiceTable, phase: Phase, setup: Setup
) -> ClientServer:
    """Start a listener. Raises ConfigError for an unusable address or certificate."""
    options = options_with_routes(listener, phase, setup)
    methods = table if listener.serves_rpc else {}
    server = await listener.transport.serve_clients(methods, options)
    if isinstance(phase, Serving) and (listener.serves_rpc or listener.serves_http_api):
        for component in phase.node.replica.components:
            component.on_listening(server)
    return server
