"""Validates the configuration against the selected plugins."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from revstore.errors import ConfigError, PluginError
from revstore.plugin.listeners import make_listeners
from revstore.plugin.manager import PluginManager
from revstore.plugin.schemes import SCHEMES, has_tls
from revstore_member.server.config.builder import DEFAULT_ORIGIN
from revstore_member.server.config.flags import ServerConfig
from revstore_member.server.config.load import LoadedConfig

CLIENT_URLS = ("listen-client-urls", "advertise-client-urls")
PEER_URLS = ("listen-peer-urls", "initial-advertise-peer-urls")
HTTP_SETTINGS = ("cors", "host-whitelist", "enable-grpc-gateway")


def plugin_problems(loaded: LoadedConfig, manager: PluginManager) -> list[str]:
    """Return any problems with the selected plugins or their options.

    This imports the plugin modules, but no driver except an authenticator's.
    """
    config = loaded.config
    problems = []
    for flag, kind, name, options in loaded.selected_plugins():
        try:
            manager.convert_options(kind, name, options)
            if kind == "authenticator":
                manager.make_authenticator(name, options)  # It connects to nothing.
        except PluginError as exc:
            problems.append(f"{loaded.origins[flag]}: {exc}")
        except ConfigError as exc:
            problems.append(f"{_option_origin(loaded, kind, str(exc))}: {exc}")
    try:
        make_listeners(loaded.listener_flags)
    except (ConfigError, PluginError) as exc:
        problems.append(str(exc))
    return problems or [
        f"{loaded.origins[name]}: {reason}"
        for name, reason in _capability_problems(config, manager)
    ]


def _capability_problems(
    config: ServerConfig, manager: PluginManager
) -> Iterator[tuple[str, str]]:
    """Yield (flag, reason) for each setting that the plugins cannot support."""
    consensus = manager.find("consensus", config.consensus).capabilities
    clustered = consensus.multi_member
    if (count := len(config.initial_cluster)) > 1 and not clustered:
        reason = f"consensus {config.consensus!r} supports only one; use consensus=raft"
        yield "initial-cluster", f"initial-cluster has {count} members but {reason}"
    if config.restore_from and consensus.external_log:
        reason = f"cannot fill the log of consensus {config.consensus!r}"
        yield (
            "restore-from",
            f"restore-from {reason}; run 'revstore restore' once instead",
        )
    peer = manager.find("transport", config.peer_transport)
    if clustered and not peer.capabilities.peers:
        yield "peer-transport", f"transport {peer.name!r} does not support peers"
    if clustered and not peer.capabilities.tls and (name := _peer_tls_setting(config)):
        reason = "does not support TLS, so the members would talk in plaintext"
        remedy = "choose another --peer-transport, or use no TLS between members"
        yield name, f"transport {peer.name!r} {reason}; {remedy}"
    client = manager.find("transport", config.transport).capabilities
    if not client.clients:
        yield "transport", f"transport {config.transport!r} does not serve clients"
    if config.cert_file and not client.tls:
        yield "cert-file", f"transport {config.transport!r} does not support TLS"
    yield from _scheme_problems(config, manager)


def _scheme_problems(
    config: ServerConfig, manager: PluginManager
) -> Iterator[tuple[str, str]]:
    """Any transport can listen for clients, but only the chosen one for peers."""
    peer = manager.find("transport", config.peer_transport).capabilities
    for name in (*CLIENT_URLS, *PEER_URLS):
        for url in config.get(name):
            if (scheme := url.partition(":")[0]) in SCHEMES:
                continue  # Most servers need not load the other transports.
            if name in PEER_URLS:
                transports = [peer]
                remedy = "choose a different --peer-transport"
            else:
                transports = [t for t in manager.transport_capabilities() if t.clients]
                remedy = "install a transport for it"
            known = set(SCHEMES).union(*(each.channel_schemes for each in transports))
            if scheme not in known:
                hint = f"use one of {', '.join(sorted(known))}, or {remedy}"
                yield name, f"{url!r} has an unsupported scheme; {hint}"


def _peer_tls_setting(config: ServerConfig) -> str | None:
    """Return a setting that asks for TLS between members."""
    for name in ("peer-cert-file", "peer-auto-tls"):
        if config.get(name):
            return name
    # A listen URL needs one of the above, but this member also dials the others.
    urls = chain.from_iterable(config.initial_cluster.values())
    return "initial-cluster" if any(map(has_tls, urls)) else None


def plugin_warnings(loaded: LoadedConfig, manager: PluginManager) -> list[str]:
    """Name each given setting that a plugin cannot honor, if it has no problems."""
    return [
        f"{loaded.origins[name]}: {name} has no effect: {reason}"
        for name, reason in _ignored_settings(loaded.config, manager)
        if loaded.origins[name] != DEFAULT_ORIGIN
    ]


def _ignored_settings(
    config: ServerConfig, manager: PluginManager
) -> Iterator[tuple[str, str]]:
    """Yield (flag, reason) for each value that asks for something that a plugin lacks."""
    transport = manager.find("transport", config.transport)
    if not transport.capabilities.http and not config.listen_client_http_urls:
        reason = f"transport {transport.name!r} serves no plain HTTP"
        for name in filter(config.flags().get, HTTP_SETTINGS):
            yield name, f"{reason}; set listen-client-http-urls"
    if transport.capabilities.ignores_keepalive:
        for name in ("grpc-keepalive-interval", "grpc-keepalive-timeout"):
            yield name, f"transport {transport.name!r} does not probe its clients"
    wal = manager.find("wal", config.wal)
    if config.unsafe_no_fsync and "unsafe-no-fsync" not in wal.followed_flags():
        yield "unsafe-no-fsync", f"wal {wal.name!r} has no such option"
    consensus = manager.find("consensus", config.consensus)
    can, subject = consensus.capabilities, f"consensus {consensus.name!r}"
    if not can.multi_member:
        return  # Settings for clusters mean nothing to any single member.
    if config.pre_vote != can.pre_vote and "pre-vote" not in consensus.followed_flags():
        yield "pre-vote", f"{subject} {'always' if can.pre_vote else 'never'} pre-votes"
    if not can.learner:
        yield "max-learners", f"{subject} has no learners"
    if config.self_repair and not (can.rebuild or can.external_log):
        yield "self-repair", f"{subject} cannot refill a member"
    if can.external_log:
        yield "snapshot-catchup-entries", f"members read the log of {subject} instead"


def _option_origin(loaded: LoadedConfig, kind: str, message: str) -> str:
    """Return where the option mentioned in an error message was set."""
    for path, origin in loaded.origins.items():
        if path.startswith(f"{kind}.") and repr(path.rpartition(".")[2]) in message:
            return origin
    return loaded.origins[kind]
