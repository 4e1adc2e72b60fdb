"""Checks of TLS between members, for lanes, streams and ``ask`` alike."""

from __future__ import annotations

import asyncio
import os
import ssl
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest
from msgspec.structs import replace

from revstore.errors import ConfigError, TransportError
from revstore.interfaces.peers import Lane, PeerTls
from revstore_conformance.failures import Unsupported
from revstore_conformance.transport.encryption import (
    HOST,
    MISSING_FILE,
    ONLY_AES_128,
    ONLY_AES_256,
    ONLY_TLS_1_2,
    ONLY_TLS_1_3,
    OTHER_ADDRESS,
    OTHER_NAMES,
    OTHER_PROTOCOL,
    RESUMABLE_VERSIONS,
    SECRET,
    WILDCARD,
    assert_encrypted,
    let_files_be_read,
    negotiates,
    resuming_context,
    system_trusts,
    unless_refused,
    wait_for_revocation,
)
from revstore_conformance.transport.members import PeerGroup, RecordingPeer
from revstore_conformance.transport.peer_streams import error_message, read_all
from revstore_conformance.transport.relay import RelayMode, send_garbage
from revstore_conformance.transport.schemes import with_scheme
from revstore_conformance.transport.server import TIMEOUT_S, until, with_timeout
from revstore_conformance.transport.stalls import (
    expect_handshake_timeout,
    silent_callers,
)

if TYPE_CHECKING:
    from revstore_conformance.transport.certificates import IssuedCertificate


async def check_p19_tls_encrypts_everything(cluster: PeerGroup) -> None:
    """P-19: messages, streams and requests cross the network only inside TLS."""
    tls = _tls(cluster)
    first, second = await _start(cluster, 1, tls), await _start(cluster, 2, tls)
    relays = [await cluster.relay_to(first), await cluster.relay_to(second)]
    recordings: list[bytearray] = []
    for relay in relays:
        relay.recordings = recordings
    second.peers.set_peer(1, [relays[0].url])
    first.peers.set_peer(2, [relays[1].url])
    await _use_everything(cluster, first, second, relays[1].url, tls)
    assert_encrypted(recordings)


async def check_p19_tls_never_falls_back(cluster: PeerGroup) -> None:
    """P-19: neither side falls back to plaintext if the other side has no TLS."""
    harness, tls = cluster.harness, _tls(cluster)
    plain, secure = await cluster.start(1), await _start(cluster, 2, tls)
    url = with_scheme(secure.peers.addresses()[0], harness.url())
    await _expect_no_contact(cluster, plain, secure, None, "plaintext", url)
    plain.peers.remove_peer(2)
    plain = await cluster.start(3)
    url = with_scheme(plain.peers.addresses()[0], harness.tls_url())
    secure = await _start(cluster, 4, tls, connect_timeout_s=0.1)
    await _expect_no_contact(cluster, secure, plain, tls, "plaintext", url, 0.1)


async def check_p19_tls_needs_settings(cluster: PeerGroup) -> None:
    """P-19: a TLS URL without TLS settings, or with an unusable file, is refused.

    Usual cause: files that are read at the first connection, or an unwrapped OSError.
    """
    valid, ask = _tls(cluster), cluster.transport.ask
    url = (await _start(cluster, 1, valid)).peers.addresses()[0]
    with pytest.raises(ConfigError):
        await _start(cluster, 2, None)
    with pytest.raises(ConfigError):
        (await cluster.start(2)).peers.set_peer(1, [url])
    with pytest.raises((ConfigError, TransportError)):
        await ask(url, b"who?", None, TIMEOUT_S)
    for field in ("cert_file", "key_file", "trusted_ca_file"):
        tls = replace(valid, **{field: MISSING_FILE})
        with pytest.raises(ConfigError, match=MISSING_FILE):
            await _start(cluster, 3, tls)
        with pytest.raises(ConfigError):
            await ask(url, b"who?", tls, TIMEOUT_S)
    for tls in (
        replace(valid, crl_file=MISSING_FILE),
        replace(valid, trusted_ca_file="", allowed_cns=["member"]),
    ):
        with pytest.raises(ConfigError):
            await _start(cluster, 3, tls)


async def check_p17_tls_handshakes(cluster: PeerGroup) -> None:
    """P-17: a TLS handshake that fails or hangs delays no other, and times out.

    Usual cause: a handshake inside the loop that accepts connections, or one without a
    timeout.
    """
    tls = _tls(cluster)
    first = await _start(cluster, 1, tls)
    second = await _start(cluster, 2, tls)
    url = second.peers.addresses()[0]
    async with silent_callers(url, 40):
        await with_timeout(send_garbage(url))
        first.peers.set_peer(2, [url])
        await cluster.reach(first, second)
    await first.peers.close()
    relay = await cluster.relay_to(second)
    relay.mode = RelayMode.IGNORE
    third = await _start(cluster, 3, tls, connect_timeout_s=0.1)
    third.peers.set_peer(2, [relay.url])
    await error_message(third.peers.open_stream(2, b""))
    await third.peers.close()
    await error_message(cluster.transport.ask(relay.url, b"who?", tls, 0.1))
    await expect_handshake_timeout(url)


async def check_p18_tls_abandoned_handshakes(cluster: PeerGroup) -> None:
    """P-18: a caller closes the connection of a TLS handshake that it gives up.

    Usual cause: a timeout that stops waiting for the handshake, but leaves its socket.
    """
    tls = _tls(cluster)
    relay = await cluster.relay_to(await _start(cluster, 2, tls))
    relay.mode = RelayMode.IGNORE
    caller = await _start(cluster, 1, tls, connect_timeout_s=0.1)
    caller.peers.set_peer(2, [relay.url])
    await until(lambda: relay.ignored, "a connection")
    await error_message(caller.peers.open_stream(2, b""))
    caller.peers.remove_peer(2)
    await error_message(cluster.transport.ask(relay.url, b"who?", tls, 0.1))
    await until(lambda: not relay.ignored, "the end of the abandoned handshakes")


async def check_p19_tls_certificate_is_renewed(cluster: PeerGroup) -> None:
    """P-19: a member listens and calls with the certificate that its files have now.

    Usual cause: a TLS context that is built once, for the listener or for the caller;
    or a reload that waits for a later modification time, or ends at its first error.
    """
    certificates = cluster.harness.certificates()
    pair, foreign_ca = certificates.issue(), certificates.foreign_ca
    member = await _start(cluster, 1, PeerTls(*pair.files, certificates.both_cas()))
    foreign = PeerTls(
        *certificates.issue(issuer=foreign_ca).files, foreign_ca.cert_file
    )
    # Member 2 trusts only the first certificate, and member 3 only the renewed one.
    await _connect_both_ways(cluster, member, await _start(cluster, 2, _tls(cluster)))
    certificates.renew_by_foreign_ca(pair)
    await _connect_both_ways(cluster, member, await _start(cluster, 3, foreign))
    for _ in certificates.renew_by_renaming(pair):
        await let_files_be_read()
    await _connect_both_ways(cluster, member, await _start(cluster, 4, _tls(cluster)))


async def check_p20_tls_listener_verifies_callers(cluster: PeerGroup) -> None:
    """P-20: a member admits only callers with a valid certificate from its CA."""
    certificates, valid = cluster.harness.certificates(), _tls(cluster)
    with system_trusts(certificates.foreign_ca.cert_file):
        for defect, pair in certificates.invalid("client").items():
            await _expect_refusal(cluster, _tls(cluster, pair), valid, defect)
    # Without a CA, a caller presents no certificate, or else this invalid one.
    foreign = certificates.issue(issuer=certificates.foreign_ca)
    anonymous = PeerTls(*foreign.files, self_signed=True)
    await _expect_refusal(cluster, anonymous, valid, "no CA of its own")
    url = (await _start(cluster, 1, valid)).peers.addresses()[0]
    # In TLS 1.3, the caller's half of the handshake ends before the verdict.
    is_accepted = await negotiates(url, ssl.TLSVersion.TLSv1_2)
    assert not is_accepted, "a handshake without a certificate succeeded"
    chained = _tls(cluster, certificates.issue_with_chain())
    await _expect_contact(cluster, chained, chained)


async def check_p20_tls_caller_verifies_listeners(cluster: PeerGroup) -> None:
    """P-20: a member sends nothing to a listener without a valid certificate."""
    certificates, valid = cluster.harness.certificates(), _tls(cluster)
    invalid = certificates.invalid("server")
    invalid["a certificate for another host"] = certificates.issue(
        address=OTHER_ADDRESS
    )
    with system_trusts(certificates.foreign_ca.cert_file):
        for defect, pair in invalid.items():
            await _expect_refusal(cluster, valid, _tls(cluster, pair), defect)
    without_ca = replace(valid, trusted_ca_file="")
    what = "a CA that the system does not trust"
    await _expect_refusal(cluster, without_ca, without_ca, what)


async def check_p21_tls_callers_address(cluster: PeerGroup) -> None:
    """P-21: a caller's certificate must name its address or that of a known member."""
    valid = _tls(cluster)
    remote = _tls(cluster, cluster.harness.certificates().issue(address=OTHER_ADDRESS))
    await _expect_refusal(cluster, remote, valid, "a certificate for another host")
    await _expect_contact(cluster, remote, replace(valid, member_hosts=[OTHER_ADDRESS]))
    lenient = replace(valid, skip_client_san_verification=True)
    await _expect_contact(cluster, remote, lenient)
    foreign = cluster.harness.certificates().foreign_ca
    stranger = _tls(cluster, cluster.harness.certificates().issue(issuer=foreign))
    await _expect_refusal(cluster, stranger, lenient, "a certificate from a foreign CA")


async def check_p21_tls_client_certificate(cluster: PeerGroup) -> None:
    """P-21: ``client_cert_file`` is for dialing, and ``cert_file`` for listening."""
    certificates = cluster.harness.certificates()
    client = certificates.issue(usages=["client"])
    tls = _tls(
        cluster,
        certificates.issue(usages=["server"]),
        client_cert_file=client.cert_file,
        client_key_file=client.key_file,
    )
    await _expect_contact(cluster, tls, tls)


async def check_p21_tls_self_signed(cluster: PeerGroup) -> None:
    """P-21: with ``self_signed``, members accept each other's certificates."""
    certificates = cluster.harness.certificates()
    foreign = certificates.issue(address=OTHER_ADDRESS, issuer=certificates.foreign_ca)
    caller = PeerTls(*certificates.issue().files, self_signed=True)
    await _expect_contact(cluster, caller, PeerTls(*foreign.files, self_signed=True))


async def check_p21_tls_allowed_common_names(cluster: PeerGroup) -> None:
    """P-21: both sides accept only the common names in ``allowed_cns``."""
    issue = cluster.harness.certificates().issue
    strict = _tls(cluster, issue("member"), allowed_cns=["other", "member"])
    outsiders = {f"the common name {n!r}": issue(n) for n in ("memb", "member2")}
    await _expect_restriction(cluster, strict, outsiders)


async def check_p21_tls_allowed_hostnames(cluster: PeerGroup) -> None:
    """P-21: both sides accept only certificates for one of ``allowed_hostnames``."""
    issue = cluster.harness.certificates().issue
    allowed = ["other.example", HOST]
    strict = _tls(cluster, issue(host=WILDCARD), allowed_hostnames=allowed)
    exact = _tls(cluster, issue(host=HOST), allowed_hostnames=allowed)
    await _expect_contact(cluster, exact, exact)
    outsiders = {f"the name {name!r}": issue(HOST, host=name) for name in OTHER_NAMES}
    await _expect_restriction(cluster, strict, outsiders)


async def check_p21_tls_revocation_list(cluster: PeerGroup) -> None:
    """P-21: both sides refuse a revoked certificate, with a list in PEM or in DER."""
    certificates = cluster.harness.certificates()
    revoked = certificates.issue()
    for encoding in ("PEM", "DER"):
        strict = _tls(cluster, crl_file=certificates.revoke(revoked, encoding))
        await _expect_restriction(cluster, strict, {"a revoked certificate": revoked})


async def check_p21_tls_resumed_sessions(cluster: PeerGroup) -> None:
    """P-21: a member that has been revoked cannot return by resuming its session.

    Usual cause: a check in a callback that only a full handshake calls.
    """
    certificates = cluster.harness.certificates()
    for version in RESUMABLE_VERSIONS:
        pair = certificates.issue()
        crl_file = certificates.revoke(certificates.issue(), "PEM")
        with unless_refused():
            listener = await _start(cluster, 1, _tls(cluster, crl_file=crl_file))
        # A member cannot be told to resume, so a relay does the handshakes for it.
        relay = await cluster.relay_to(listener)
        relay.tls = context = resuming_context(pair.files, version)
        plain_url = with_scheme(relay.url, cluster.harness.url())
        if not await _is_heard(cluster, listener, plain_url):
            raise Unsupported(OTHER_PROTOCOL)
        context.resume_latest_session()
        os.replace(certificates.revoke(pair, "PEM"), crl_file)
        url, tls = listener.peers.addresses()[0], _tls(cluster, pair)
        await wait_for_revocation(partial(_is_heard, cluster, listener, url, tls))
        is_heard = await _is_heard(cluster, listener, plain_url)
        assert not is_heard, f"a revoked member resumed its {version.name} session"


async def check_p21_tls_versions_and_ciphers(cluster: PeerGroup) -> None:
    """P-21: both sides use only the versions and cipher suites of their ``limits``."""
    for limits in ((ONLY_TLS_1_2, ONLY_TLS_1_3), (ONLY_AES_128, ONLY_AES_256)):
        one, other = (_tls(cluster, limits=each) for each in limits)
        for caller, listener in ((one, other), (other, one)):
            await _expect_contact(cluster, caller, caller)
            what = f"{caller.limits} against {listener.limits}"
            await _expect_refusal(cluster, caller, listener, what)


def _tls(
    cluster: PeerGroup, pair: IssuedCertificate | None = None, **settings: Any
) -> PeerTls:
    certificates = cluster.harness.certificates()
    pair = pair or certificates.issue()
    return PeerTls(*pair.files, certificates.ca.cert_file, **settings)


async def _start(
    cluster: PeerGroup, member: int, tls: PeerTls | None, **options: Any
) -> RecordingPeer:
    urls = [cluster.harness.tls_url()]
    return await cluster.start(member, urls=urls, tls=tls, **options)


async def _is_heard(
    cluster: PeerGroup, listener: RecordingPeer, url: str, tls: PeerTls | None = None
) -> bool:
    """Start another member, and return True if its messages reach the listener."""
    member, to = len(cluster.members) + 1, listener.member
    caller = await (_start(cluster, member, tls) if tls else cluster.start(member))
    caller.peers.set_peer(to, [url])

    def has_arrived() -> bool:
        return any(sender == member for sender, _, _ in listener.messages)

    def has_outcome() -> bool:
        caller.peers.send(to, Lane.CONTROL, b"x")
        return has_arrived() or caller.peers.stats(to).send_failures >= 2 * len(Lane)

    await until(has_outcome, "a message or failed attempts to connect")
    # The caller stays connected: OpenSSL forgets a session that ends abruptly.
    return has_arrived()


async def _connect_both_ways(
    cluster: PeerGroup, first: RecordingPeer, second: RecordingPeer
) -> None:
    __tracebackhide__ = True
    for caller, listener in ((first, second), (second, first)):
        caller.peers.set_peer(listener.member, listener.peers.addresses())
        await cluster.reach(caller, listener)


async def _expect_restriction(
    cluster: PeerGroup, strict: PeerTls, outsiders: dict[str, IssuedCertificate]
) -> None:
    """Check that ``strict`` admits itself, and no outsider in either direction."""
    __tracebackhide__ = True
    await _expect_contact(cluster, strict, strict)
    for what, pair in outsiders.items():
        await _expect_refusal(
            cluster, _tls(cluster, pair), strict, f"a caller with {what}"
        )
        await _expect_refusal(
            cluster, strict, _tls(cluster, pair), f"a listener with {what}"
        )


async def _expect_contact(
    cluster: PeerGroup, caller_tls: PeerTls, listener_tls: PeerTls
) -> None:
    __tracebackhide__ = True
    async with PeerGroup(cluster.harness) as pair:
        with unless_refused():
            caller = await _start(pair, 1, caller_tls)
            listener = await _start(pair, 2, listener_tls)
        url = listener.peers.addresses()[0]
        caller.peers.set_peer(2, [url])
        await _use_everything(pair, caller, listener, url, caller_tls)


async def _use_everything(
    cluster: PeerGroup,
    caller: RecordingPeer,
    listener: RecordingPeer,
    url: str,
    tls: PeerTls,
) -> None:
    """Send the secret on every lane, in a stream and in a request."""
    __tracebackhide__ = True
    await cluster.open_lanes(caller, listener)
    for lane in Lane:
        assert caller.peers.send(2, lane, SECRET)
    await until(lambda: len(listener.messages) >= len(Lane), "the messages")
    writer = await with_timeout(caller.peers.open_stream(2, SECRET))
    await with_timeout(writer.write(SECRET))
    finish_task = asyncio.create_task(writer.finish())
    await until(lambda: listener.streams, "on_stream")
    await with_timeout(read_all(listener.streams[0]))
    listener.streams[0].accept(SECRET)
    await with_timeout(finish_task)
    if not cluster.harness.capabilities.etcd_peers:
        answer = await cluster.transport.ask(url, SECRET, tls, TIMEOUT_S)
        assert answer == b"2 got " + SECRET


async def _expect_refusal(
    cluster: PeerGroup, caller_tls: PeerTls, listener_tls: PeerTls, what: str
) -> None:
    __tracebackhide__ = True
    async with PeerGroup(cluster.harness) as pair:
        try:
            caller = await _start(pair, 1, caller_tls)
            listener = await _start(pair, 2, listener_tls)
        except ConfigError:
            return  # A member may refuse to start with an invalid certificate.
        url = listener.peers.addresses()[0]
        await _expect_no_contact(pair, caller, listener, caller_tls, what, url)


async def _expect_no_contact(
    cluster: PeerGroup,
    caller: RecordingPeer,
    listener: RecordingPeer,
    tls: PeerTls | None,
    what: str,
    url: str,
    timeout_s: float = TIMEOUT_S,
) -> None:
    __tracebackhide__ = True
    await cluster.expect_refusal(caller, listener, what, url)
    with suppress(TransportError):
        await cluster.transport.ask(url, SECRET, tls, timeout_s)
    assert not listener.questions, f"a request arrived despite {what}"
