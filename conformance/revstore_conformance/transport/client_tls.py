"""Checks of TLS between clients and servers."""

from __future__ import annotations

import asyncio
import os
import ssl
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest
from msgspec.structs import replace

from revstore.errors import ApiError, ConfigError
from revstore.interfaces.channel import Channel, ChannelTls, NotSent
from revstore.interfaces.transport import ClientServer, TlsOptions
from revstore_conformance.failures import Unsupported
from revstore_conformance.transport.channel import echo_when_connected
from revstore_conformance.transport.client_calls import CLIENT_NAME
from revstore_conformance.transport.clients import (
    ECHO,
    METADATA,
    RESPONSES,
    STREAM,
    ClientGroup,
    expect_echo,
)
from revstore_conformance.transport.encryption import (
    HOST,
    MISSING_FILE,
    NAMES_OF_HOST,
    ONLY_AES_128,
    ONLY_TLS_1_2,
    ONLY_TLS_1_3,
    OTHER_ADDRESS,
    OTHER_NAMES,
    OTHER_PROTOCOL,
    RESUMABLE_VERSIONS,
    SECRET,
    assert_encrypted,
    let_files_be_read,
    negotiates,
    resuming_context,
    system_trusts,
    unless_refused,
    wait_for_revocation,
)
from revstore_conformance.transport.relay import RelayMode, open_relay, send_garbage
from revstore_conformance.transport.schemes import with_scheme
from revstore_conformance.transport.server import receive, until, with_timeout
from revstore_conformance.transport.stalls import (
    expect_handshake_timeout,
    silent_callers,
)

if TYPE_CHECKING:
    from revstore_conformance.transport.certificates import IssuedCertificate


async def check_t20_tls_encrypts_everything(clients: ClientGroup) -> None:
    """T-20, H-08: calls, streams and metadata cross the network only inside TLS."""
    relay = await clients.relay_to(await _serve(clients))
    relay.recordings = []
    channel = _connect(clients, relay.url)
    await expect_echo(channel, SECRET * 10_000)
    stream = await channel.bidi_stream(STREAM, {"token": SECRET.decode()})
    await stream.send(SECRET)
    assert await receive(stream) == SECRET
    assert_encrypted(relay.recordings)


async def check_t20_tls_listener_refuses_plaintext(clients: ClientGroup) -> None:
    """T-20: a TLS URL serves no plaintext, also beside a URL that does."""
    harness = clients.harness
    tls = TlsOptions(*harness.certificates().issue().files)
    server = await clients.serve(urls=[harness.url(), harness.tls_url()], tls=tls)
    for url in server.addresses():
        if url != (plain_url := with_scheme(url, harness.url())):
            await _expect_refusal(clients, clients.connect(plain_url), "plaintext")


async def check_t20_tls_files_are_validated(clients: ClientGroup) -> None:
    """T-20: a TLS URL without a usable certificate is a ConfigError, at the start.

    Usual cause: files that are read at the first connection, or an unwrapped OSError.
    """
    certificates, urls = clients.harness.certificates(), [clients.harness.tls_url()]
    valid = TlsOptions(*certificates.issue().files, certificates.ca.cert_file)
    for field in ("cert_file", "key_file", "trusted_ca_file"):
        with pytest.raises(ConfigError, match=MISSING_FILE):
            await clients.serve(urls=urls, tls=replace(valid, **{field: MISSING_FILE}))
    for tls in (
        None,
        replace(valid, key_file=certificates.issue().key_file),
        replace(valid, crl_file=MISSING_FILE),
        replace(valid, trusted_ca_file="", client_cert_auth=True),
        replace(valid, trusted_ca_file="", allowed_cns=["ann"]),
    ):
        with pytest.raises(ConfigError):
            await clients.serve(urls=urls, tls=tls)


async def check_t20_tls_certificate_is_renewed(clients: ClientGroup) -> None:
    """T-20: new clients get the certificate that the server's files have now.

    Usual cause: a TLS context that is built once, or a reload that waits for a later
    modification time, or that ends at a key that does not match yet.
    """
    certificates = clients.harness.certificates()
    pair = certificates.issue()
    url = (await _serve(clients, pair)).addresses()[0]
    await expect_echo(_connect(clients, url))
    certificates.renew_by_foreign_ca(pair)
    channel = clients.connect(url, tls=ChannelTls(certificates.foreign_ca.cert_file))
    assert await echo_when_connected(channel, b"x") == b"x"
    for _ in certificates.renew_by_renaming(pair):
        await let_files_be_read()
        await _responds(_connect(clients, url))
    assert await echo_when_connected(_connect(clients, url), b"x") == b"x"


async def check_h06_tls_abandoned_handshakes(clients: ClientGroup) -> None:
    """H-06, T-19: no socket of an unfinished TLS handshake outlives its channel.

    Usual cause: a timeout that stops waiting for the handshake, but leaves its socket.
    """
    relay = await clients.relay_to(await _serve(clients))
    relay.mode = RelayMode.IGNORE
    tls = ChannelTls(clients.harness.certificates().ca.cert_file)
    channel = clients.connect(relay.url, tls=tls, connect_timeout_s=0.1)
    with suppress(NotSent):
        await with_timeout(channel.connect())
    await with_timeout(channel.close())
    await until(lambda: not relay.ignored, "the end of the abandoned handshake")


async def check_t16_tls_handshakes_block_no_others(clients: ClientGroup) -> None:
    """T-16: failed and unfinished TLS handshakes do not delay a new client.

    Usual cause: a handshake inside the loop that accepts connections.
    """
    url = (await _serve(clients)).addresses()[0]
    async with silent_callers(url, 40):
        await with_timeout(send_garbage(url))
        await expect_echo(_connect(clients, url))


async def check_t18_tls_handshake_times_out(clients: ClientGroup) -> None:
    """T-18: a client that never finishes its TLS handshake is disconnected."""
    harness = clients.harness
    harness.require(
        not harness.capabilities.ignores_keepalive, "ignores_keepalive=True"
    )
    await expect_handshake_timeout((await _serve(clients)).addresses()[0])


async def check_t21_tls_clients_need_a_certificate(clients: ClientGroup) -> None:
    """T-21: with a trusted CA, only a client with a valid certificate is served."""
    certificates = clients.harness.certificates()
    ca_file = certificates.ca.cert_file
    with system_trusts(certificates.foreign_ca.cert_file):
        for client_cert_auth in (False, True):
            server = await _serve(
                clients, trusted_ca_file=ca_file, client_cert_auth=client_cert_auth
            )
            url = server.addresses()[0]
            await _expect_refusal(clients, _connect(clients, url), "no certificate")
        for defect, pair in certificates.invalid("client").items():
            await _expect_refusal(clients, _connect(clients, url, pair), defect)
        for pair in (
            certificates.issue(usages=["client"]),
            certificates.issue_with_chain(),
        ):
            await expect_echo(_connect(clients, url, pair))
    server = await _serve(clients, trusted_ca_file=certificates.both_cas())
    for issuer in (certificates.ca, certificates.foreign_ca):
        pair = certificates.issue(issuer=issuer)
        await expect_echo(_connect(clients, server.addresses()[0], pair))


async def check_t21_tls_name_reaches_the_service(clients: ClientGroup) -> None:
    """T-21: each call has its own client's common name, but only a verified one."""
    certificates, name = clients.harness.certificates(), CLIENT_NAME.encode()
    url = await _serve_verified(clients)
    channels = {
        user: _connect(clients, url, certificates.issue(user, host="other.test"))
        for user in ("ann", "bob")
    }
    for user in ("ann", "bob", "ann"):
        assert await with_timeout(channels[user].unary(METADATA, name)) == user.encode()
    chained = _connect(clients, url, certificates.issue_with_chain())
    assert await with_timeout(chained.unary(METADATA, name)) == b"test"
    stream = await channels["bob"].server_stream(RESPONSES, b"x")
    await receive(stream)
    assert clients.service.handlers[0].stream.metadata().get(CLIENT_NAME) == "bob"
    try:
        claimed = await with_timeout(
            channels["ann"].unary(METADATA, name, {CLIENT_NAME: "root"})
        )
    except Exception:  # Either side may refuse such a call.
        claimed = b"ann"
    assert claimed == b"ann"
    url = (await _serve(clients)).addresses()[0]
    unverified = _connect(clients, url, certificates.issue("root"))
    assert await with_timeout(unverified.unary(METADATA, name)) in (b"none", b"")


async def check_t22_tls_allowed_common_names(clients: ClientGroup) -> None:
    """T-22: only a client whose common name is in ``allowed_cns`` is served."""
    certificates = clients.harness.certificates()
    with unless_refused():
        url = await _serve_verified(clients, allowed_cns=["ann", "bob"])
    for name in ("an", "anna", "eve"):
        channel = _connect(clients, url, certificates.issue(name, host="ann"))
        await _expect_refusal(clients, channel, f"the common name {name!r}")
    for name in ("ann", "bob"):
        await expect_echo(_connect(clients, url, certificates.issue(name)))


async def check_t22_tls_allowed_hostnames(clients: ClientGroup) -> None:
    """T-22: only a certificate that is valid for an allowed host name is served.

    Usual cause: a comparison of a name's start or end, or of the common name.
    """
    issue = clients.harness.certificates().issue
    with unless_refused():
        url = await _serve_verified(clients, allowed_hostnames=["other.example", HOST])
    for name in OTHER_NAMES:
        channel = _connect(clients, url, issue(HOST, host=name))
        await _expect_refusal(clients, channel, f"the host name {name!r}")
    for name in NAMES_OF_HOST:
        await expect_echo(_connect(clients, url, issue(host=name)))


async def check_t22_tls_revocation_list(clients: ClientGroup) -> None:
    """T-22: a revoked certificate is refused, with a list in PEM or in DER."""
    certificates = clients.harness.certificates()
    revoked = certificates.issue()
    for encoding in ("PEM", "DER"):
        crl_file = certificates.revoke(revoked, encoding)
        with unless_refused():
            url = await _serve_verified(clients, crl_file=crl_file)
        channel = _connect(clients, url, revoked)
        await _expect_refusal(clients, channel, "a revoked certificate")
        await expect_echo(_connect(clients, url, certificates.issue()))


async def check_t22_tls_resumed_sessions(clients: ClientGroup) -> None:
    """T-22: a client that has been revoked cannot return by resuming its session.

    Usual cause: a check in a callback that only a full handshake calls.
    """
    certificates = clients.harness.certificates()
    for version in RESUMABLE_VERSIONS:
        pair = certificates.issue()
        crl_file = certificates.revoke(certificates.issue(), "PEM")
        with unless_refused():
            url = await _serve_verified(clients, crl_file=crl_file)
        # A channel cannot be told to resume, so a relay does the handshakes for it.
        relay = await open_relay(url)
        clients.push_async_callback(relay.close)
        relay.tls = context = resuming_context(pair.files, version)
        plain_url = with_scheme(relay.url, clients.harness.url())
        if not await _responds(clients.connect(plain_url)):
            raise Unsupported(OTHER_PROTOCOL)
        context.resume_latest_session()
        os.replace(certificates.revoke(pair, "PEM"), crl_file)
        await wait_for_revocation(partial(_is_served, clients, url, pair))
        what = f"a revoked certificate, in a resumed {version.name} session"
        await _expect_refusal(clients, clients.connect(plain_url), what)


async def check_t20_tls_old_versions_are_refused(clients: ClientGroup) -> None:
    """T-20: by default, a server refuses versions before TLS 1.2."""
    url = (await _serve(clients)).addresses()[0]
    assert not await negotiates(url, ssl.TLSVersion.TLSv1_1)


async def check_t22_tls_versions_and_ciphers(clients: ClientGroup) -> None:
    """T-22: a server accepts only the versions and cipher suites of its ``limits``."""
    for limits, version, ciphers in (
        (ONLY_TLS_1_3, ssl.TLSVersion.TLSv1_2, "ALL"),
        (ONLY_TLS_1_2, ssl.TLSVersion.TLSv1_3, "ALL"),
        (ONLY_AES_128, ssl.TLSVersion.TLSv1_2, "ECDHE-ECDSA-AES256-GCM-SHA384"),
    ):
        with unless_refused():
            url = (await _serve(clients, limits=limits)).addresses()[0]
        await expect_echo(_connect(clients, url))
        is_accepted = await negotiates(url, version, ciphers)
        assert not is_accepted, f"{version.name} with {ciphers} despite {limits}"


async def check_h08_tls_server_is_verified(clients: ClientGroup) -> None:
    """H-08: a channel sends nothing to a server without a valid certificate."""
    certificates = clients.harness.certificates()
    invalid = certificates.invalid("server")
    invalid["a certificate for another host"] = certificates.issue(
        address=OTHER_ADDRESS
    )
    with system_trusts(certificates.foreign_ca.cert_file):
        for defect, pair in invalid.items():
            url = (await _serve(clients, pair)).addresses()[0]
            await _expect_not_sent(clients, _connect(clients, url), defect)
    url = (await _serve(clients, certificates.issue_with_chain())).addresses()[0]
    for tls in (None, ChannelTls()):
        channel = clients.connect(url, tls=tls)
        await _expect_not_sent(clients, channel, "a CA that the system does not trust")
    await expect_echo(_connect(clients, url))


async def check_h08_tls_server_name(clients: ClientGroup) -> None:
    """H-08: ``server_name`` replaces the URL's host as the name to verify.

    Usual cause: a comparison of a name's start or end, or of the common name.
    """
    issue = clients.harness.certificates().issue
    for name in OTHER_NAMES:
        url = (await _serve(clients, issue(HOST, host=name))).addresses()[0]
        channel = _connect(clients, url, server_name=HOST)
        await _expect_not_sent(clients, channel, f"the name {name!r} for {HOST!r}")
    for name in NAMES_OF_HOST:
        url = (await _serve(clients, issue(host=name, address=""))).addresses()[0]
        await expect_echo(_connect(clients, url, server_name=HOST))


async def check_h08_tls_without_verification(clients: ClientGroup) -> None:
    """H-08: ``insecure_skip_verify`` accepts any certificate, but still encrypts."""
    certificates = clients.harness.certificates()
    pair = certificates.issue(address=OTHER_ADDRESS, issuer=certificates.foreign_ca)
    relay = await clients.relay_to(await _serve(clients, pair))
    relay.recordings = []
    with unless_refused():
        channel = clients.connect(relay.url, tls=ChannelTls(insecure_skip_verify=True))
    await expect_echo(channel, SECRET)
    assert_encrypted(relay.recordings)


async def check_h08_tls_never_falls_back(clients: ClientGroup) -> None:
    """H-08, H-09: if the handshake fails or hangs, the call fails with NotSent."""
    relay = await clients.relay_to(await clients.serve())
    url = with_scheme(relay.url, clients.harness.tls_url())
    tls = ChannelTls(clients.harness.certificates().ca.cert_file)
    for relay.mode in (RelayMode.FORWARD, RelayMode.IGNORE):
        channel = clients.connect(url, tls=tls, connect_timeout_s=0.2)
        await _expect_not_sent(clients, channel, "a server without TLS")


async def check_h08_tls_files_are_validated(clients: ClientGroup) -> None:
    """H-08: ``open_channel`` raises ConfigError for a file that it cannot use."""
    certificates = clients.harness.certificates()
    url = (await _serve(clients)).addresses()[0]
    valid = ChannelTls(certificates.ca.cert_file, *certificates.issue().files)
    for field in ("trusted_ca_file", "cert_file", "key_file"):
        with pytest.raises(ConfigError):
            clients.connect(url, tls=replace(valid, **{field: MISSING_FILE}))


async def _serve(
    clients: ClientGroup, pair: IssuedCertificate | None = None, **settings: Any
) -> ClientServer:
    pair = pair or clients.harness.certificates().issue(usages=["server"])
    tls = TlsOptions(*pair.files, **settings)
    return await clients.serve(urls=[clients.harness.tls_url()], tls=tls)


async def _serve_verified(clients: ClientGroup, **settings: Any) -> str:
    """Start a server that demands client certificates, and return its URL."""
    ca_file = clients.harness.certificates().ca.cert_file
    server = await _serve(
        clients, trusted_ca_file=ca_file, client_cert_auth=True, **settings
    )
    return server.addresses()[0]


def _connect(
    clients: ClientGroup,
    url: str,
    pair: IssuedCertificate | None = None,
    server_name: str = "",
) -> Channel:
    ca_file = clients.harness.certificates().ca.cert_file
    cert_file, key_file = pair.files if pair else ("", "")
    tls = ChannelTls(ca_file, cert_file, key_file, server_name)
    return clients.connect(url, tls=tls)


async def _is_served(clients: ClientGroup, url: str, pair: IssuedCertificate) -> bool:
    async with _connect(clients, url, pair) as channel:
        return await _responds(channel)


async def _responds(channel: Channel) -> bool:
    try:
        await expect_echo(channel)
    except ApiError:
        return False
    return True


async def _expect_refusal(
    clients: ClientGroup, channel: Channel, what: str
) -> ApiError:
    """Check that neither a call nor a stream reaches the service; return the error."""
    __tracebackhide__ = True
    service = clients.service
    before = len(service.seen), len(service.handlers)

    async def stream() -> None:
        await (await channel.server_stream(RESPONSES, SECRET)).receive()

    # Together, because a channel may wait before it tries to connect again.
    results = await with_timeout(
        asyncio.gather(channel.unary(ECHO, SECRET), stream(), return_exceptions=True)
    )
    is_refused = before == (len(service.seen), len(service.handlers))
    assert is_refused, f"a call reached the service despite {what}"
    for result in results:
        if not isinstance(result, ApiError):
            raise result if isinstance(result, BaseException) else AssertionError(what)
    await channel.close()
    assert isinstance(results[0], ApiError)
    return results[0]


async def _expect_not_sent(clients: ClientGroup, channel: Channel, what: str) -> None:
    __tracebackhide__ = True
    error = await _expect_refusal(clients, channel, what)
    assert isinstance(error, NotSent), f"{error!r} instead of NotSent for {what}"
