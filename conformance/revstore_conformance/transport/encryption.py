"""Helpers that the TLS checks for clients and for peers share."""

from __future__ import annotations

import asyncio
import os
import ssl
import warnings
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from revstore.errors import ConfigError
from revstore.interfaces.transport import TlsLimits
from revstore_conformance.deadline import note_progress
from revstore_conformance.failures import Unsupported
from revstore_conformance.transport.relay import dial
from revstore_conformance.transport.server import with_timeout
from revstore_conformance.transport.stalls import skip_time

SECRET = b"nobody on the network may read this"
OTHER_ADDRESS = "127.0.0.9"
"""For certificates with a wrong name. Nothing connects to it."""
HOST = "a.b.db.test"
WILDCARD = "*.b.db.test"
NAMES_OF_HOST = (HOST, "A.B.DB.test", WILDCARD)
"""A certificate with one of these names is valid for ``HOST`` (RFC 9525)."""
OTHER_NAMES = (
    "*.db.test",
    "*.a.b.db.test",
    "b.db.test",
    "aa.b.db.test",
    "a.b.db.test.test",
)
"""With these it is not, although a comparison of parts of the names may say so."""
MISSING_FILE = "/nonexistent/revstore.pem"
ONLY_TLS_1_2 = TlsLimits(max_version="TLS1.2")
ONLY_TLS_1_3 = TlsLimits(min_version="TLS1.3")
ONLY_AES_128 = TlsLimits(
    max_version="TLS1.2", cipher_suites=["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]
)
ONLY_AES_256 = TlsLimits(
    max_version="TLS1.2", cipher_suites=["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"]
)
RESUMABLE_VERSIONS = (ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.TLSv1_2)
OTHER_PROTOCOL = "the protocol inside TLS is not the one without TLS"
_RELOAD_POLLS = 50
_RELOAD_POLL_S = 0.1
_HEADER_BYTES = 5
_HANDSHAKE = 22
_RECORD_TYPES = range(20, 24)


def assert_encrypted(recordings: Sequence[bytearray] | None) -> None:
    """Check that a relay carried only TLS records (RFC 8446, section 5.1).

    Looking for the secret is not enough, because masking or compression hides it too.
    """
    __tracebackhide__ = True
    assert recordings, "the traffic did not pass the relay"
    for data in filter(None, recordings):
        assert SECRET not in data, "the relay could read the traffic"
        assert data[0] == _HANDSHAKE, f"not a TLS handshake: {bytes(data[:24])!r}"
        at = 0
        while len(header := data[at : at + _HEADER_BYTES]) == _HEADER_BYTES:
            is_record = header[0] in _RECORD_TYPES and header[1] == 3
            assert is_record, f"not a TLS record: {bytes(data[at : at + 24])!r}"
            at += _HEADER_BYTES + int.from_bytes(header[3:])


@contextmanager
def unless_refused() -> Iterator[None]:
    """Skip the check if the transport refuses a setting that it cannot honor."""
    try:
        yield
    except ConfigError as error:
        raise Unsupported(f"the transport refuses the setting: {error}") from error


@contextmanager
def system_trusts(ca_file: str) -> Iterator[None]:
    """Put a CA into OpenSSL's default trust store. This affects the whole process."""
    previous = os.environ.get("SSL_CERT_FILE")
    os.environ["SSL_CERT_FILE"] = ca_file
    try:
        yield
    finally:
        del os.environ["SSL_CERT_FILE"]
        if previous is not None:
            os.environ["SSL_CERT_FILE"] = previous


async def negotiates(url: str, version: ssl.TLSVersion, ciphers: str = "ALL") -> bool:
    """Return True if a listener completes a handshake with only this on offer."""
    context = _anonymous_context()
    context.set_ciphers(f"{ciphers}:@SECLEVEL=0")
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        context.minimum_version = context.maximum_version = version
    try:
        _, writer = await with_timeout(dial(url, context))
    except OSError:
        return False
    writer.transport.abort()
    return True


class ResumingContext(ssl.SSLContext):
    """A client's context that offers ``session`` to the server, if it is set."""

    session: ssl.SSLSession | None = None
    _connections: tuple[ssl.SSLObject, ...] = ()

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        connection = super().wrap_bio(*args, **kwargs | {"session": self.session})
        self._connections += (connection,)
        return connection

    def resume_latest_session(self) -> None:
        """Offer the newest established connection's session from now on."""
        # A caller may open several connections. One in its handshake has no version.
        established = [each for each in self._connections if each.version()]
        self.session = established[-1].session


def resuming_context(
    files: tuple[str, str], version: ssl.TLSVersion
) -> ResumingContext:
    """Return a context that presents a certificate, and accepts any server."""
    context = _anonymous_context()
    context.maximum_version = version
    context.load_cert_chain(*files)
    return context


async def wait_for_revocation(is_served: Callable[[], Awaitable[bool]]) -> None:
    """Wait until a new caller is refused; no clause demands that this ever happens."""
    for _ in range(_RELOAD_POLLS):
        note_progress()
        if not await is_served():
            return
        await asyncio.sleep(_RELOAD_POLL_S)
    raise Unsupported("the transport does not reload its revocation list")


def _anonymous_context() -> ResumingContext:
    context = ResumingContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2", "http/1.1"])
    return context


async def let_files_be_read() -> None:
    """Skip the time in which a transport may poll its TLS files."""
    for _ in range(3):
        skip_time(1.0)
        await asyncio.sleep(0.01)
