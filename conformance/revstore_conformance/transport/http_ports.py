"""Checks of a transport that serves the ports for metrics, probes and plain HTTP."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from contextlib import suppress

from revstore.interfaces.transport import HttpAnswer, TlsOptions
from revstore_conformance.transport.clients import ClientGroup
from revstore_conformance.transport.encryption import OTHER_ADDRESS
from revstore_conformance.transport.relay import dial
from revstore_conformance.transport.server import with_timeout

REQUEST = b"GET /health HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n"
HEALTHY = b"HTTP/1.1 200"
HTTP2_OPENING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"
"""A client's preface, and an empty SETTINGS frame."""
PLAIN_URL = "http://127.0.0.1:0"


async def check_t23_http2_can_be_refused(clients: ClientGroup) -> None:
    """T-23: with ``http1_only``, a probe is answered, and a gRPC client cannot connect."""
    declared = clients.harness.capabilities
    clients.harness.require(declared.http_ports, "http_ports=False")
    assert declared.http, "http_ports needs http"
    server = await clients.serve(urls=[PLAIN_URL], http=_Healthy(), http1_only=True)
    url = server.addresses()[0]
    assert await _first_response(url, REQUEST) == HEALTHY
    response = await _first_response(url, HTTP2_OPENING)
    assert not response or response.startswith(b"HTTP/1."), "it speaks HTTP/2"


async def check_t23_tls_checks_addresses(clients: ClientGroup) -> None:
    """T-23: ``checks_address`` rejects a certificate that is for another address."""
    clients.harness.require(clients.harness.capabilities.http_ports, "http_ports=False")
    certificates = clients.harness.certificates()
    ca_file = certificates.ca.cert_file
    for checks_address in (False, True):
        tls = TlsOptions(
            *certificates.issue().files,
            ca_file,
            client_cert_auth=True,
            checks_address=checks_address,
        )
        server = await clients.serve(
            urls=["https://127.0.0.1:0"], http=_Healthy(), tls=tls
        )
        for address in ("127.0.0.1", OTHER_ADDRESS):
            context = ssl.create_default_context(cafile=ca_file)
            context.load_cert_chain(*certificates.issue(address=address).files)
            response = await _first_response(server.addresses()[0], REQUEST, context)
            is_allowed = address != OTHER_ADDRESS or not checks_address
            assert (response == HEALTHY) == is_allowed, (address, checks_address)


async def _first_response(
    url: str, request: bytes, tls: ssl.SSLContext | None = None
) -> bytes:
    """Return the start of the response, or nothing if the connection is closed."""
    with suppress(ConnectionError, ssl.SSLError):
        reader, writer = await dial(url, tls)
        try:
            writer.write(request)
            return await with_timeout(reader.read(len(HEALTHY)))
        finally:
            writer.transport.abort()
    return b""


class _Healthy:
    def serve(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes,
        answer: HttpAnswer,
        *,
        secure: bool = False,
    ) -> None:
        answer(200, {}, b"ok")

    def drain(self) -> None:
        """Do nothing, since no response is streamed."""
