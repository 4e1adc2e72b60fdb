"""One table of inputs, and whether etcd 3.7 and revstore accept each of them."""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Iterator

import pytest

from tests.etcd.differential.network import probes as p
from tests.etcd.differential.network.probes import Side
from tests.etcd.differential.page import PAGE
from tests.support.etcd import needs_tools
from tests.support.servers.raw_http import LOCAL

BOTH, NEITHER = {"etcd", "revstore"}, set[str]()
ETCD, REVSTORE = {"etcd"}, {"revstore"}

GET = b"GET /version HTTP/1.1\r\nhost: x\r\n"
POST = b"POST /v3/auth/authenticate HTTP/1.1\r\nhost: x\r\n"
LOGIN = b'{"name":"root","password":"x"}'
CHUNKS = b"\r\n1e\r\n" + LOGIN + b"\r\n0\r\n\r\n"
CHUNKED = b"transfer-encoding: chunked\r\n"
PEER = "m=http://{}:{{peer}}".format


def leaf(**options: object) -> p.Probe:
    return p.client(lambda side: side.root.issue(**options))


def chain(**options: object) -> p.Probe:
    return p.client(lambda side: p.via_intermediate(side, **options))


# fmt: off
TABLE: dict[str, tuple[set[str], p.Probe]] = {
    # Chain building, for a client's certificate.
    "no certificate": (NEITHER, p.client(lambda side: None)),
    "issued by a root": (BOTH, leaf()),
    "issued by a trusted intermediate": (BOTH, p.client(lambda side: side.issuer.issue())),
    "issued by its untrusted root": (NEITHER, p.client(lambda side: side.other_root.issue())),
    "itself in the CA file": (BOTH, p.client(lambda side: side.pinned)),
    "issued by a pinned leaf": (NEITHER, p.client(lambda side: side.pinned.issue())),
    "intermediate sent": (BOTH, chain()),
    "intermediate not sent": (NEITHER, chain(send=False)),
    "intermediate expired": (NEITHER, chain(days=(-2, -1))),
    "intermediate is no CA": (NEITHER, chain(ca=False)),
    "intermediate for servers only": (NEITHER, chain(usages=["server"])),
    "within name constraints": (BOTH, chain(extensions=p.permitting("test"))),
    "outside name constraints": (NEITHER, chain(extensions=p.permitting("example"))),
    "unrelated certificate sent": (BOTH, p.client(lambda s: s.root.issue().with_chain(s.other_root))),
    "expired": (NEITHER, leaf(days=(-2, -1))),
    "not yet valid": (NEITHER, leaf(days=(1, 2))),
    "client usage": (BOTH, leaf(usages=["client"])),
    "server usage only": (NEITHER, leaf(usages=["server"])),
    "any usage only": (ETCD, leaf(usages=["any"])),
    "key usage without signatures": (ETCD, leaf(extensions=p.key_usage("key_encipherment"))),
    "revoked": (NEITHER, p.revoked(0)),
    "revoked intermediate": (NEITHER, p.revoked(1)),
    "CA file with a byte order mark": (NEITHER, p.ca_file(lambda ca: b"\xef\xbb\xbf" + p.pem(ca))),
    "CA file with a key": (REVSTORE, p.ca_file(lambda ca: p.pem(ca) + p.key_pem(ca.private_key))),
    "CA file with a damaged certificate": (NEITHER, p.ca_file(
        lambda ca: p.pem(ca) + p.pem(ca).replace(b"MII", b"AII", 1))),
    "empty CA file": (NEITHER, p.ca_file(lambda ca: b"")),
    "PEM revocation list": (REVSTORE, p.pem_revocation_list),
    # Key types and cipher suites.
    "client key P-384": (BOTH, leaf(key_type="P-384")),
    "client key P-521": (BOTH, leaf(key_type="P-521")),
    "client key Ed25519": (BOTH, leaf(key_type="Ed25519")),
    "client key RSA": (BOTH, leaf(key_type="RSA-2048")),
    "short RSA key": (ETCD, leaf(key_type="RSA-1024")),
    "issuer key Ed25519": (BOTH, chain(key_type="Ed25519")),
    "GCM cipher": (BOTH, p.cipher("ECDHE-ECDSA-AES128-GCM-SHA256")),
    "ChaCha20 cipher": (BOTH, p.cipher("ECDHE-ECDSA-CHACHA20-POLY1305")),
    "CBC with SHA-1": (ETCD, p.cipher("ECDHE-ECDSA-AES128-SHA")),
    "CBC with SHA-256": (NEITHER, p.cipher("ECDHE-ECDSA-AES128-SHA256")),
    # Rotation of the server's certificate.
    "rotation": (BOTH, p.rotation()),
    "rotation to RSA": (BOTH, p.rotation("RSA-2048")),
    "rotation to P-521": (BOTH, p.rotation("P-521")),
    "rotation to Ed25519": (BOTH, p.rotation("Ed25519")),
    "PKCS #1 key": (BOTH, p.rotation("RSA-2048", p.traditional_key)),
    "SEC 1 key": (BOTH, p.rotation("P-384", p.traditional_key)),
    "one file with text and CRLF": (BOTH, p.rotation(edit=p.key_in_certificate_file)),
    "half-rotated pair": (REVSTORE, p.during_rotation),
    "CA added while running": (REVSTORE, p.added_ca),
    # Name matching, for a server's certificate.
    "exact name": (BOTH, p.server_name("a.test", "b.test", "a.test")),
    "other name": (NEITHER, p.server_name("a.test", "b.test")),
    "letter case": (BOTH, p.server_name("A.test", "a.TEST")),
    "trailing dot": (BOTH, p.server_name("a.test.", "a.test")),
    "common name only": (NEITHER, p.server_name("a.test", common_name="a.test")),
    "common name and an address": (NEITHER, p.server_name("a.test", LOCAL, common_name="a.test")),
    "wildcard": (BOTH, p.server_name("a.b.test", "*.b.test")),
    "wildcard before one label": (BOTH, p.server_name("a.svc", "*.svc")),
    "wildcard and underscore": (BOTH, p.server_name("a_1.b.test", "*.b.test")),
    "wildcard for two labels": (NEITHER, p.server_name("a.b.c.test", "*.c.test")),
    "wildcard for no label": (NEITHER, p.server_name("b.test", "*.b.test")),
    "partial wildcard": (NEITHER, p.server_name("a1.b.test", "a*.b.test")),
    "address": (BOTH, p.server_name(LOCAL, LOCAL)),
    "address as a DNS name": (NEITHER, p.server_name(LOCAL, "*.0.0.1")),
    "server from an intermediate": (BOTH, p.server_name("a.test", "a.test", issuer="issuer")),
    "server from another CA": (NEITHER, p.server_name("a.test", "a.test", issuer="other_root")),
    "server with client usage": (NEITHER, p.server_name("a.test", "a.test", usages=["client"])),
    # Name matching, for a connecting member's certificate.
    "member without names": (BOTH, p.member()),
    "member with its address": (BOTH, p.member(LOCAL)),
    "member with another address": (NEITHER, p.member("127.0.0.9")),
    "member with a name only": (BOTH, p.member("localhost")),
    "member with a name and another address": (BOTH, p.member("127.0.0.9", "localhost")),
    "member with a foreign wildcard": (NEITHER, p.member("*.other.test")),
    "member with a URI only": (BOTH, p.member("spiffe://test/member")),
    "member from an intermediate": (BOTH, p.client(lambda side: side.issuer.issue(LOCAL), 1)),
    # Addresses and HTTP/1.1.
    "wildcard over IPv4": (BOTH, p.address(LOCAL)),
    "wildcard over IPv6": (BOTH, p.address("::1")),
    "unix:/path": (BOTH, p.address("a")),
    "unix:///path": (BOTH, p.address("b")),
    "unixs:///path": (BOTH, p.tls_socket),
    "chunked body": (BOTH, p.http(POST + CHUNKED + CHUNKS)),
    "bare line feed": (BOTH, p.http(POST + b"x: 1\ncontent-length: 30\r\n\r\n" + LOGIN)),
    "folded header": (BOTH, p.http(GET + b"x: 1\r\n 2\r\n\r\n")),
    "absolute target": (BOTH, p.http(GET.replace(b" /", b" http://x/") + b"\r\n")),
    "no host header": (NEITHER, p.http(b"GET /version HTTP/1.1\r\n\r\n")),
    "two host headers": (NEITHER, p.http(GET + b"host: y\r\n\r\n")),
    "control character before chunked": (NEITHER, p.http(POST + CHUNKED.replace(b" ", b"\x0b") + CHUNKS)),
    "two lengths": (NEITHER, p.http(GET + b"content-length: 0\r\ncontent-length: 1\r\n\r\nx")),
    "chunked with a length": (ETCD, p.http(POST + b"content-length: 3\r\n" + CHUNKED + CHUNKS)),
    "large headers": (ETCD, p.http(GET + b"x: " + b"x" * 20_000 + b"\r\n\r\n")),
    "HTTP/1.0 keep-alive": (ETCD, p.keeps_http_1_0_open),
    # Signed tokens.
    "valid token": (BOTH, p.token()),
    "bearer prefix": (BOTH, p.token(prefix="Bearer ")),
    "audience": (BOTH, p.token(aud=["etcd", "other"])),
    "issued in the future": (BOTH, p.token(iat=3000)),
    "other claims of any type": (BOTH, p.token(iss=1, sub=2, jti=3, aud=4, iat="5")),
    "key ID": (BOTH, p.token({"kid": "one"})),
    "fractional expiry": (BOTH, p.token(exp=3600.5)),
    "valid since the past": (BOTH, p.token(nbf=-3000)),
    "valid in the future": (NEITHER, p.token(nbf=3000)),
    "expired token": (NEITHER, p.token(exp=-3000)),
    "expiry as text": (NEITHER, p.token(exp="3600")),
    "start as text": (NEITHER, p.token(nbf="-3000")),
    "no user": (NEITHER, p.token(username=None)),
    "no revision": (NEITHER, p.token(revision=None)),
    "old revision": (NEITHER, p.token(revision=1)),
    "future revision": (REVSTORE, p.token(revision=100)),
    "other secret": (NEITHER, p.token(key=p.SECRET[::-1])),
    "other algorithm": (NEITHER, p.token({"alg": "HS512"})),
    "unsigned token": (NEITHER, p.token({"alg": "none"})),
    "token without expiry": (ETCD, p.token(exp=None)),
    "critical token header": (ETCD, p.token({"crit": ["x"], "x": 1})),
    # Flags.
    "initial-cluster in another spelling": (BOTH, p.starts(initial_cluster=PEER("[::ffff:7f00:1]"))),
    "initial-cluster with another address": (NEITHER, p.starts(initial_cluster=PEER("127.0.0.2"))),
    "initial-cluster outdated": (BOTH, p.starts(again=True, initial_cluster="x=http://127.0.0.2:1")),
    "localhost for 127.0.0.1": (REVSTORE, p.starts(initial_cluster=PEER("localhost"))),
    "plain URL with client-cert-auth": (ETCD, p.starts(
        tls=True, client_cert_auth=True, listen_client_urls="https://127.0.0.1:{client},unix://{path}/c")),
    "empty cipher-suites": (REVSTORE, p.starts(
        tls=True, cipher_suites="", listen_client_urls="https://127.0.0.1:{client}")),
    "duration as revision retention": (ETCD, p.starts(
        auto_compaction_mode="revision", auto_compaction_retention="5m")),
}
# fmt: on


@pytest.fixture(
    scope="module", params=["revstore", pytest.param("etcd", marks=needs_tools)]
)
def side(request: pytest.FixtureRequest) -> Iterator[Side]:
    with Side(request.param) as opened:
        yield opened


@pytest.mark.slow
@pytest.mark.sample("revstore-*", every=10)
@pytest.mark.parametrize("name", TABLE)
def test_table(side: Side, name: str) -> None:
    """Each side accepts exactly the inputs that the table says it does."""
    if "IPv6" in name and not socket.has_dualstack_ipv6():
        pytest.skip("no IPv6")
    accepted_by, probe = TABLE[name]
    if name == "CBC with SHA-1":  # Python's default suites depend on its build.
        suites = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).get_ciphers()
        if any(suite["name"] == "ECDHE-ECDSA-AES128-SHA" for suite in suites):
            accepted_by = BOTH
    assert probe(side) == (("etcd" if side.is_etcd else "revstore") in accepted_by)


def test_differences_are_documented() -> None:
    """The page names exactly the rows in which the two sides differ."""
    section = PAGE.read_text().partition("## TLS, addresses and tokens")[2]
    named = re.findall(r"^\| `([^`]+)` \|", section.partition("\n## ")[0], re.M)
    assert set(named) == {name for name, row in TABLE.items() if len(row[0]) == 1}
