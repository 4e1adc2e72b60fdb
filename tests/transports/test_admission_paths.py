"""Admission rules that depend on more than the chain that a client sends."""

from __future__ import annotations

import ssl
from contextlib import ExitStack, suppress

import pytest

from revstore.interfaces.transport import TlsOptions
from revstore_net.tls import server_context
from tests.support.etcd import READY
from tests.support.tls import drafts as d
from tests.support.tls.certificates import PEM, key_pem, make_identity
from tests.support.tls.doors import Member, Presenter, security_section

BASIC, KEY_USAGE = "2.5.29.19", "2.5.29.15"


def handshake(server, client):
    """Connect two contexts in memory. Raises: ssl.SSLError."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(down, up), server.wrap_bio(up, down, server_side=True)
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return ends[1].getpeercert()


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("has_same_key", [True, False])
def test_reissued_root(tmp_path, order, has_same_key):
    """A root that Go rejects does not hide a valid certificate for the same key."""
    root = d.Draft(d.name(d.attribute(b"ca")), 1, {})
    root.set(KEY_USAGE, d.tlv(3, b"\x02\x04"))
    leaf = d.Draft(d.name(d.attribute(b"ann")), 2, {})
    (tmp_path / "client").write_bytes(d.pem(leaf.sign(root)) + key_pem(leaf.key))
    flawed = d.pem(root.sign(root))
    root.set(BASIC, d.seq(d.TRUE), True)
    if not has_same_key:
        root.key = d.new_key("P-256")
    (tmp_path / "ca").write_bytes(b"".join([flawed, d.pem(root.sign(root))][::order]))
    pair = make_identity(tmp_path, ca=True).pair
    server = server_context(TlsOptions(*pair, str(tmp_path / "ca")))
    client = Presenter.of(tmp_path / "client", ssl.TLSVersion.TLSv1_3)
    if has_same_key:
        assert handshake(server, client)["serialNumbers"] == (2,)
    else:
        with pytest.raises(ssl.SSLCertVerificationError):
            handshake(server, client)


@pytest.mark.slow
async def test_metrics_url_checks_the_address(tmp_path):
    """As in etcd, host names must match the caller there, and not on a client URL."""
    root, file = make_identity(tmp_path, ca=True), tmp_path / "client"
    security = security_section(root.issue("127.0.0.1"), root.crt, None)
    with ExitStack() as stack:
        member = Member(stack, tmp_path, security, "grpc", "etcd")
        member.process.wait_for_log(lambda text: READY in text or None)
        for host in ("127.0.0.1", "localhost", "127.0.0.9"):
            own = root.issue(host)
            file.write_bytes(
                own.certificate.public_bytes(PEM) + key_pem(own.private_key)
            )
            seen = await member.visit(file, ssl.TLSVersion.TLSv1_3, "client gateway")
            assert seen["client gateway"] is not None
            assert (seen["metrics http"] is None) == (host == "127.0.0.9")
