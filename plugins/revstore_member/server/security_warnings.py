"""Warnings about insecure settings at startup."""

from __future__ import annotations

import stat
from collections.abc import Iterator
from pathlib import Path

from revstore.plugin.schemes import has_tls
from revstore_member.replica.peers.peering import PeerSettings
from revstore_member.server.config.flags import ServerConfig

GROUP_OR_OTHER_ACCESS = stat.S_IRWXG | stat.S_IRWXO


def verifies_peers(peers: PeerSettings) -> bool:
    """Return whether every caller at the peer port must show a trusted certificate."""
    has_ca = peers.tls is not None and bool(peers.tls.trusted_ca_file)
    return has_ca and all(map(has_tls, peers.urls))


def security_warnings(
    config: ServerConfig, peers: PeerSettings | None, auth_enabled: bool
) -> Iterator[str]:
    """Yield warnings about a running member's data directory, logins and peer port."""
    for name in ("data-dir", "wal-dir"):
        path = config.get(name)
        mode = Path(path).stat().st_mode if path else 0
        if mode & GROUP_OR_OTHER_ACCESS:
            # etcd's wording, because operators search logs for it.
            yield (
                f'check file permission: {name}: directory "{path}" exist, but the '
                f'permission is "{stat.filemode(mode)}". The recommended permission is '
                '"drwx------" to prevent possible unprivileged access to the data. '
                f"Run: chmod 700 {path}"
            )
    if config.authenticator and not auth_enabled:
        yield (
            "authenticator is set, but authentication is disabled: no client needs a "
            "password until you run 'revstore ctl auth enable'"
        )
    if peers is None or not auth_enabled or verifies_peers(peers):
        return
    if not all(map(has_tls, peers.urls)):
        yield (
            "authentication is enabled, but listen-peer-urls has a URL without TLS: "
            "anyone who can connect to it can read and change all data; use https "
            "with peer-cert-file, peer-key-file and peer-trusted-ca-file"
        )
    else:
        yield (
            "authentication is enabled, but peers are not authenticated: anyone who "
            "can connect to listen-peer-urls can read and change all data; set "
            "peer-trusted-ca-file"
        )
