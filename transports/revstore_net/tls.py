"""Builds TLS contexts from PEM files.

Invariants:

1. All files are validated before listening or connecting. A missing or invalid file
   raises a ConfigError that includes its path.
2. As in etcd, certificates can be rotated without a restart: each new connection uses
   the current files, or the old certificate if they are invalid. Trusted CAs are only
   read at startup.
3. A client with a rejected certificate fails the handshake. Peers are checked after the
   handshake instead, so that we can send them the reason.
4. Trust and host names follow Go's rules where OpenSSL's defaults differ: any
   certificate in the CA file can end a chain, and a common name is not a host name.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NoReturn

from revstore.common.ciphers import openssl_ciphers
from revstore.common.detached import read_file
from revstore.errors import ConfigError
from revstore.interfaces.channel import ChannelTls
from revstore.interfaces.peers import PeerTls
from revstore.interfaces.transport import TlsLimits, TlsOptions
from revstore_net.name_and_crl_checks import Certificate, CertificateRules, host_error
from revstore_net.watched_files import WatchedFiles

VERSIONS = {
    "": ssl.TLSVersion.MAXIMUM_SUPPORTED,
    "TLS1.2": ssl.TLSVersion.TLSv1_2,
    "TLS1.3": ssl.TLSVersion.TLSv1_3,
}

_PEM_CERTIFICATE = re.compile(
    rb"-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----"
)

Verifier = Callable[[Certificate], str]
"""Returns the reason a CA-signed certificate is rejected, or "" to accept it."""


class _VerifyingSSLObject(ssl.SSLObject):
    """A connection that checks the remote certificate at the end of the handshake."""

    verifier: Verifier | None = None

    def do_handshake(self) -> None:
        super().do_handshake()
        certificate = self.getpeercert() or {}
        reason = ""
        if not self.server_side and self.context.verify_mode != ssl.CERT_NONE:
            reason = host_error(certificate, self.server_hostname or "")
        if not reason and self.verifier is not None:
            reason = self.verifier(certificate)
        if reason:
            message = f"certificate rejected: {reason}"
            raise ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, message)


class FileContext(ssl.SSLContext):
    """Creates each connection from the latest certificate (invariant 2).

    A new certificate needs a new OpenSSL context. Loading it into the old one would add
    it next to the old certificate if their key types differ, and keep serving that.
    """

    rules: CertificateRules | None = None
    verifier: Verifier | None = None
    contexts: WatchedFiles[ssl.SSLContext]

    async def refresh(self) -> None:
        """Pick up changed files. Call this before each handshake."""
        await self.contexts.refresh()
        if self.rules is not None and self.rules.crl is not None:
            await self.rules.crl.refresh()

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        """Create a connection; the event loop calls this."""
        connection = self.contexts.value.wrap_bio(*args, **kwargs)
        assert isinstance(connection, _VerifyingSSLObject)
        connection.verifier = self.verifier
        return connection


def server_context(options: TlsOptions, alpn: Sequence[str] = ()) -> FileContext:
    """Create the context for serving clients."""
    context = _server_context(options, alpn, options.client_cert_auth)
    if context.rules is not None:
        context.verifier = context.rules.error
    return context


def client_context(
    tls: ChannelTls, alpn: Sequence[str] = (), limits: TlsLimits | None = None
) -> FileContext:
    """Create a client context, which trusts the system CAs by default."""
    trusted = _read_trusted(tls.trusted_ca_file)

    def make() -> ssl.SSLContext:
        context = _context(
            ssl.PROTOCOL_TLS_CLIENT, alpn, limits or TlsLimits(), trusted
        )
        context.check_hostname = False  # See _VerifyingSSLObject.
        if tls.insecure_skip_verify:
            context.verify_mode = ssl.CERT_NONE
        elif not trusted:
            context.load_default_certs()
        return context

    return _watch(ssl.PROTOCOL_TLS_CLIENT, make, tls.cert_file, tls.key_file)


def peer_contexts(
    options: PeerTls, alpn: Sequence[str] = ()
) -> tuple[FileContext, FileContext]:
    """Create the server and client contexts for peer connections."""
    server = _server_context(options, alpn)
    client_tls = ChannelTls(
        options.trusted_ca_file,
        options.client_cert_file or options.cert_file,
        options.client_key_file or options.key_file,
        insecure_skip_verify=options.self_signed,
    )
    client = client_context(client_tls, alpn, options.limits)
    client.rules = server.rules
    return server, client


def _read_trusted(path: str) -> list[bytes]:
    """Return a CA file's certificates as DER, or none for "". Raises: ConfigError."""
    if not path:
        return []
    blocks = _PEM_CERTIFICATE.findall(read_pem("trusted CA file", path))
    try:
        certificates = [ssl.PEM_cert_to_DER_cert(block.decode()) for block in blocks]
        scratch = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        scratch.load_verify_locations(cadata=b"".join(certificates))
    except (ValueError, ssl.SSLError) as error:
        raise ConfigError(
            f"trusted CA file {path!r} contains no certificate, or a damaged one; "
            "it must be in PEM format"
        ) from error
    return certificates


def read_pem(what: str, path: str) -> bytes:
    """Read a file; ``what`` describes it in the error message."""
    try:
        return read_file(path)
    except OSError as error:
        reason = error.strerror or str(error)
        raise ConfigError(f"cannot read the {what} {path!r}: {reason}") from error


def _server_context(
    options: TlsOptions | PeerTls, alpn: Sequence[str], cert_auth: bool = False
) -> FileContext:
    """Create a server context. A trusted CA makes client certificates mandatory."""
    has_rules = options.allowed_cns or options.allowed_hostnames or options.crl_file
    if (cert_auth or has_rules) and not options.trusted_ca_file:
        raise ConfigError(
            "certificates cannot be verified without a trusted CA file; specify the CA "
            "that issued them"
        )
    trusted = _read_trusted(options.trusted_ca_file)
    make = partial(_context, ssl.PROTOCOL_TLS_SERVER, alpn, options.limits, trusted)
    context = _watch(ssl.PROTOCOL_TLS_SERVER, make, options.cert_file, options.key_file)
    context.rules = CertificateRules(options) if has_rules else None
    return context


def _watch(
    protocol: int, make: Callable[[], ssl.SSLContext], cert_file: str, key_file: str
) -> FileContext:
    paths = (
        (cert_file, key_file)
        if cert_file or protocol == ssl.PROTOCOL_TLS_SERVER
        else ()
    )

    def load() -> ssl.SSLContext:
        context = make()
        if paths:
            load_pair(context, cert_file, key_file)
        return context

    context = FileContext(protocol)
    context.contexts = WatchedFiles("certificate", paths, load)
    return context


def _context(
    protocol: int, alpn: Sequence[str], limits: TlsLimits, trusted: Sequence[bytes]
) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.sslobject_class = _VerifyingSSLObject
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # Invariant 4.
    if trusted:
        context.load_verify_locations(cadata=b"".join(trusted))
        context.verify_mode = ssl.CERT_REQUIRED
    if alpn:
        context.set_alpn_protocols(alpn)
    context.minimum_version = VERSIONS[limits.min_version or "TLS1.2"]
    context.maximum_version = VERSIONS[limits.max_version]
    if limits.cipher_suites:
        try:
            context.set_ciphers(openssl_ciphers(limits.cipher_suites))
        except ssl.SSLError as error:
            names = ", ".join(limits.cipher_suites)
            raise ConfigError(
                f"the TLS library supports none of the cipher suites {names}"
            ) from error
    return context


def load_pair(context: ssl.SSLContext, cert_file: str, key_file: str) -> None:
    """Load a certificate and its key, without a timeout. Raises: ConfigError."""

    def reject_password() -> NoReturn:
        # OpenSSL would prompt for the password on the terminal.
        raise ConfigError(
            f"the key file {key_file!r} is encrypted; decrypt it with 'openssl pkey'"
        )

    try:
        for what, path in (("certificate file", cert_file), ("key file", key_file)):
            failure = f"cannot read the {what} {path!r}"
            open(path, "rb").close()  # OpenSSL's error does not name the file.
        context.load_cert_chain(cert_file, key_file, reject_password)
    except ssl.SSLError as error:
        raise ConfigError(
            f"certificate {cert_file!r} and key {key_file!r} cannot be "
            f"used together: {error.reason or error}"
        ) from error
    except OSError as error:
        raise ConfigError(f"{failure}: {error.strerror or error}") from error
