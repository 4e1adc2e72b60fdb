"""TLS credentials for grpcio's server and client.

Certificates and trusted CAs can be rotated without a restart: each new connection uses
the current files, or the last valid content of those that are invalid.
"""

from __future__ import annotations

from typing import Any

import grpc

from revstore.errors import ConfigError
from revstore.interfaces.channel import ChannelTls
from revstore.interfaces.transport import TlsLimits, TlsOptions
from revstore_grpcio.callers import Callers
from revstore_net.key_pairs import watch_pair
from revstore_net.tls import server_files
from revstore_net.trust_files import trusted_now, trusted_pem, watch_trusted
from revstore_net.watched_files import WatchedFiles


class ServerTls:
    """A server's credentials, and its checks for clients.

    As in etcd, a trusted CA makes client certificates mandatory.
    """

    def __init__(self, options: TlsOptions) -> None:
        """Raises: ConfigError."""
        _check_limits(options.limits)
        self._trusted, self._pair, rules = server_files(options)
        self.callers = Callers(rules) if self._trusted else None
        self._files = WatchedFiles([self._pair, self._trusted], self._configure)
        self.watched: list[WatchedFiles[Any]] = [self._files]
        if rules is not None and rules.crl is not None:
            self.watched.append(rules.crl)

    def make_credentials(self) -> grpc.ServerCredentials:
        """Return credentials for one port; each port must be told of each change."""
        in_use = self._files.value

        def fetch() -> grpc.ServerCertificateConfiguration | None:
            # grpcio calls this before each handshake, serially, on its own threads. A
            # new configuration has new ticket keys, so earlier sessions do not resume.
            nonlocal in_use
            for files in self.watched:
                files.refresh_blocking()
            previous, in_use = in_use, self._files.value
            return None if in_use is previous else in_use

        return grpc.dynamic_ssl_server_credentials(
            in_use,
            fetch,  # type: ignore[arg-type] # None means no change
            require_client_authentication=self._trusted is not None,
        )

    def _configure(self) -> grpc.ServerCertificateConfiguration:
        trusted, pair = trusted_now(self._trusted), self._pair.value
        if self.callers is not None:
            self.callers.trust(trusted)
        return grpc.ssl_server_certificate_configuration(
            [(pair.key, pair.certificate)], trusted_pem(trusted) or None
        )


def client_credentials(tls: ChannelTls) -> WatchedFiles[grpc.ChannelCredentials]:
    """Load a client's files. Raises: ConfigError."""
    if tls.insecure_skip_verify:
        raise ConfigError(
            "grpcio always verifies the server's certificate; specify a CA file "
            "instead of skipping verification"
        )
    if bool(tls.cert_file) != bool(tls.key_file):
        raise ConfigError("a client certificate and its key must be set together")
    trusted = watch_trusted(tls, tls.trusted_ca_file, for_client=True)
    pair = watch_pair(tls, tls.cert_file, tls.key_file) if tls.cert_file else None

    def build() -> grpc.ChannelCredentials:
        roots = trusted_pem(trusted_now(trusted)) or None
        if pair is None:
            return grpc.ssl_channel_credentials(roots)
        current = pair.value
        return grpc.ssl_channel_credentials(roots, current.key, current.certificate)

    return WatchedFiles([pair, trusted], build)


def _check_limits(limits: TlsLimits) -> None:
    if (
        limits.min_version == "TLS1.3"
        or limits.max_version == "TLS1.2"
        or limits.cipher_suites
    ):
        raise ConfigError(
            "grpcio cannot restrict TLS versions or cipher suites; remove "
            "tls-min-version, tls-max-version and cipher-suites, or use another "
            "transport"
        )
