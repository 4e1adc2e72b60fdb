"""TLS settings for the client and peer ports."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from pathlib import Path

from revstore.common.urls import url_host
from revstore.interfaces.peers import PeerTls
from revstore.interfaces.transport import TlsLimits, TlsOptions
from revstore_member.server.config.flags import ServerConfig


def client_tls(config: ServerConfig) -> TlsOptions | None:
    """Return the client TLS options, if any; generates the ``auto-tls`` key pair."""
    pair = config.cert_file, config.key_file
    if config.auto_tls and not config.cert_file:
        pair = _self_signed(config, "client", config.listen_client_urls)
    if not pair[0]:
        return None
    return TlsOptions(
        *pair,
        trusted_ca_file=config.trusted_ca_file,
        client_cert_auth=config.client_cert_auth,
        allowed_cns=config.client_cert_allowed_cn,
        allowed_hostnames=config.client_cert_allowed_hostname,
        crl_file=config.client_crl_file,
        limits=_limits(config),
    )


def peer_tls(config: ServerConfig) -> PeerTls | None:
    """Return the peer TLS options, if any; generates the ``peer-auto-tls`` key pair."""
    if config.peer_auto_tls and not config.peer_cert_file:
        pair = _self_signed(config, "peer", config.listen_peer_urls)
        return PeerTls(*pair, self_signed=True, limits=_limits(config))
    if not config.peer_cert_file:
        return None
    return PeerTls(
        config.peer_cert_file,
        config.peer_key_file,
        trusted_ca_file=config.peer_trusted_ca_file,
        client_cert_file=config.peer_client_cert_file,
        client_key_file=config.peer_client_key_file,
        allowed_cns=config.peer_cert_allowed_cn,
        allowed_hostnames=config.peer_cert_allowed_hostname,
        skip_client_san_verification=config.peer_skip_client_san_verification,
        crl_file=config.peer_crl_file,
        member_hosts=_hosts(chain(*config.initial_cluster.values())),
        limits=_limits(config),
    )


def _limits(config: ServerConfig) -> TlsLimits:
    return TlsLimits(
        config.tls_min_version, config.tls_max_version, config.cipher_suites
    )


def _self_signed(
    config: ServerConfig, port: str, urls: Iterable[str]
) -> tuple[str, str]:
    from revstore_member.server.self_signed import self_signed_pair

    directory = Path(config.data_dir) / "fixtures" / port
    return self_signed_pair(directory, _hosts(urls), config.self_signed_cert_validity)


def _hosts(urls: Iterable[str]) -> tuple[str, ...]:
    return tuple(filter(None, map(url_host, urls)))
