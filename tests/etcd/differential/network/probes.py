"""Servers of either kind, and the experiments that the table runs on them.

Each probe takes a ``Side`` and returns True if its input is accepted. No probe uses a
name that needs a DNS server.
"""

from __future__ import annotations

import asyncio
import base64
import hmac
import json
import os
import socket
import ssl
import subprocess
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import cached_property
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from cryptography import x509

from revstore.interfaces.channel import ChannelOptions, ChannelTls, NotSent
from revstore_grpc.transport import GrpcTransport
from revstore_net.addresses import parse_http_url
from tests.support.etcd import READY as ETCD_READY
from tests.support.etcd import free_ports, tool
from tests.support.process import READY_S, REVSTORE, LoggingProcess, format_flags
from tests.support.servers.raw_http import (
    LOCAL,
    VERSION,
    connect,
    exchange,
    is_ok,
    lenient,
    post,
)
from tests.support.tls.certificates import PEM, Identity, key_pem, make_identity

SECRET = b"0123456789abcdef" * 4
AUTH_REVISION = 4
"""The revision after adding a user, a role and a grant."""

Probe = Callable[["Side"], bool]


class Side(ExitStack):
    """etcd or revstore. Its servers start on first use and are shared by the probes."""

    def __init__(self, name: str) -> None:
        super().__init__()
        self.is_etcd = name == "etcd"
        # Unlike pytest's directories, this path is short enough for Unix sockets.
        self.path = Path(self.enter_context(TemporaryDirectory()))
        self._numbers = count()
        self.root = make_identity(self.path, ca=True)
        self.other_root = make_identity(self.path, ca=True)
        self.issuer = self.other_root.issue(ca=True)
        """Trusted, although its root is not."""
        self.pinned = make_identity(self.path)
        self.ca_file = self.root.with_chain(self.issuer, self.pinned).crt
        self.files = self.path / "server.crt", self.path / "server.key"
        self.crl = self.path / "crl"

    def start(self, **flags: object) -> LoggingProcess:
        """Start a member. Raises RuntimeError if it exits instead.

        In the flags, {client} and {peer} are free ports and {path} is a directory.
        """
        client, peer = free_ports(2)
        directory = self.path / str(next(self._numbers))
        flags = {
            "name": "m",
            "data_dir": directory,
            "listen_client_urls": "http://127.0.0.1:{client}",
            "advertise_client_urls": "http://127.0.0.1:{client}",
            "listen_peer_urls": "http://127.0.0.1:{peer}",
            "initial_advertise_peer_urls": "http://127.0.0.1:{peer}",
            "initial_cluster": "m=http://127.0.0.1:{peer}",
            "heartbeat_interval": 10,
            "election_timeout": 100,
            **flags,
        }
        command = [REVSTORE, "serve", "--peer-transport=etcd"]
        command = [str(tool("etcd"))] if self.is_etcd else command
        for flag in format_flags(**flags):
            command.append(flag.format(client=client, peer=peer, path=self.path))
        process: Any = LoggingProcess(command, directory.with_suffix(".log"), None)
        process.ports = client, peer
        self.enter_context(process).spawn()
        process.wait_for_log(lambda text: ETCD_READY in text or None)
        return process

    @cached_property
    def secure(self) -> Any:
        """A member that requires certificates from its clients and peers."""
        self.root.issue(LOCAL).copy_to(*self.files)
        self.crl.write_bytes(self.root.revoke())
        member, url = self.root.issue(LOCAL), "https://127.0.0.1:{peer}"
        return self.start(
            listen_client_urls="https://127.0.0.1:{client},unixs://{path}/tls.sock",
            cert_file=self.files[0],
            key_file=self.files[1],
            trusted_ca_file=self.ca_file,
            client_crl_file=self.crl,
            listen_peer_urls=url,
            initial_advertise_peer_urls=url,
            initial_cluster=f"m={url}",
            peer_cert_file=member.crt,
            peer_key_file=member.key,
            peer_trusted_ca_file=self.ca_file,
        )

    @cached_property
    def plain(self) -> Any:
        """A member without TLS, which requires signed tokens."""
        (self.path / "secret").write_bytes(SECRET)
        server: Any = self.start(
            listen_client_urls="http://0.0.0.0:{client},unix:{path}/a,unix://{path}/b",
            auth_token="jwt,sign-method=HS256,priv-key={path}/secret",
            bcrypt_cost=4,
        )
        for path, body in (
            ("user/add", {"name": "root", "password": "x"}),
            ("role/add", {"name": "root"}),
            ("user/grant", {"user": "root", "role": "root"}),
            ("enable", {}),
        ):
            request = post(f"/v3/auth/{path}", json.dumps(body).encode())
            assert is_ok((LOCAL, server.ports[0]), request), path
        return server


def client(make: Callable[[Side], Identity | None], port: int = 0) -> Probe:
    """Connect with a certificate: to the client port, or with 1 to the peer port."""
    return lambda s: is_ok((LOCAL, s.secure.ports[port]), VERSION, lenient(make(s)))


def member(*names: str) -> Probe:
    """Connect to the peer port from 127.0.0.1, with a certificate for these names."""
    return client(lambda side: side.root.issue(*names), port=1)


def via_intermediate(side: Side, send: bool = True, **options: Any) -> Identity:
    intermediate = side.root.issue(**{"ca": True, **options})
    leaf = intermediate.issue("a.test")
    return leaf.with_chain(intermediate) if send else leaf


def permitting(domain: str) -> list[Any]:
    return [x509.NameConstraints([x509.DNSName(domain)], None)]


def key_usage(name: str) -> list[Any]:
    names = "digital_signature content_commitment key_encipherment data_encipherment"
    names += " key_agreement key_cert_sign crl_sign encipher_only decipher_only"
    return [x509.KeyUsage(**{usage: usage == name for usage in names.split()})]


def revoked(position: int) -> Probe:
    """Connect with a chain whose leaf (0) or intermediate (1) has just been revoked."""

    def probe(side: Side) -> bool:
        address, intermediate = (LOCAL, side.secure.ports[0]), side.root.issue(ca=True)
        leaf = intermediate.issue().with_chain(intermediate)
        side.crl.write_bytes(side.root.revoke((leaf, intermediate)[position]))
        return is_ok(address, VERSION, lenient(leaf))

    return probe


def pem_revocation_list(side: Side) -> bool:
    address, der = (LOCAL, side.secure.ports[0]), side.root.revoke()
    side.crl.write_bytes(x509.load_der_x509_crl(der).public_bytes(PEM))
    try:
        return is_ok(address, VERSION, lenient(side.root.issue()))
    finally:
        side.crl.write_bytes(der)


def pem(identity: Identity) -> bytes:
    return identity.certificate.public_bytes(PEM)


def ca_file(content: Callable[[Identity], bytes]) -> Probe:
    """Start with a CA file that is made from the root, and connect as its client."""

    def probe(side: Side) -> bool:
        own = side.root.issue(LOCAL)
        (file := Path(f"{own.crt}.ca")).write_bytes(content(side.root))
        try:
            server: Any = side.start(
                listen_client_urls="https://127.0.0.1:{client}",
                cert_file=own.crt,
                key_file=own.key,
                trusted_ca_file=file,
            )
        except RuntimeError:
            return False
        with server:
            return is_ok((LOCAL, server.ports[0]), VERSION, lenient(own))

    return probe


def cipher(name: str) -> Probe:
    """Connect with TLS 1.2 and one cipher suite."""

    def probe(side: Side) -> bool:
        context = lenient(side.root.issue())
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers(f"{name}:@SECLEVEL=0")
        return is_ok((LOCAL, side.secure.ports[0]), VERSION, context)

    return probe


def rotation(key_type: str = "P-256", edit: Callable[..., Any] | None = None) -> Probe:
    """Replace the server's pair, and see if the next connection gets the new one."""

    def probe(side: Side) -> bool:
        address, new = (LOCAL, side.secure.ports[0]), side.root.issue(key_type=key_type)
        if edit is not None:
            edit(new)
        new.copy_to(*side.files)
        try:
            context = lenient(side.root.issue())
            with (
                suppress(ssl.SSLError),
                connect(address) as raw,
                context.wrap_socket(raw) as sock,
            ):
                served = x509.load_der_x509_certificate(sock.getpeercert(True))
                return served == new.certificate
            return False
        finally:
            side.root.issue(LOCAL).copy_to(*side.files)

    return probe


def traditional_key(identity: Identity) -> None:
    Path(identity.key).write_bytes(key_pem(identity.private_key, traditional=True))


def key_in_certificate_file(identity: Identity) -> None:
    both = key_pem(identity.private_key) + identity.certificate.public_bytes(PEM)
    for path in identity.pair:
        Path(path).write_bytes(b"Bag Attributes\n" + both.replace(b"\n", b"\r\n"))


def during_rotation(side: Side) -> bool:
    """Connect while the certificate has been replaced, but not its key."""
    address = LOCAL, side.secure.ports[0]
    side.files[0].write_bytes(side.root.issue().certificate.public_bytes(PEM))
    try:
        return is_ok(address, VERSION, lenient(side.root.issue()))
    finally:
        side.root.issue(LOCAL).copy_to(*side.files)


def added_ca(side: Side) -> bool:
    """Connect with a certificate from a CA that was added after the start."""
    address, late = (LOCAL, side.secure.ports[0]), make_identity(side.path, ca=True)
    with open(side.ca_file, "ab") as file:
        file.write(late.certificate.public_bytes(PEM))
    side.root.issue(LOCAL).copy_to(*side.files)
    return is_ok(address, VERSION, lenient(late.issue()))


def server_name(host: str, *names: str, issuer: str = "root", **options: Any) -> Probe:
    """Let ``etcdctl`` or revstore's client verify a server for a host.

    Both take the host from the name of a Unix socket, so it needs no lookup.
    """

    def probe(side: Side) -> bool:
        context = lenient(getattr(side, issuer).issue(*names, **options), server=True)
        context.set_alpn_protocols(["h2"])
        url = f"unixs://{side.path}/{host}:1"
        with ExitStack() as stack:
            listener = stack.enter_context(socket.socket(socket.AF_UNIX))
            listener.bind(path := parse_http_url(url).path)
            stack.callback(os.unlink, path)
            listener.listen()
            listener.settimeout(READY_S)
            stack.enter_context(_dialing(side, url))
            with listener.accept()[0] as raw, suppress(ConnectionError, ssl.SSLError):
                raw.settimeout(READY_S)
                with context.wrap_socket(raw, server_side=True) as sock:
                    return sock.recv(3) == b"PRI"
        return False

    return probe


def _dialing(side: Side, url: str) -> ExitStack:
    """Keep a client connecting until the returned stack is closed."""
    stack = ExitStack()
    if side.is_etcd:
        flags = format_flags(endpoints=url, cacert=side.ca_file, dial_timeout="60s")
        command = [str(tool("etcdctl")), *flags, "--command-timeout=60s", "get", "k"]
        process = subprocess.Popen(command, stderr=subprocess.DEVNULL)
        stack.enter_context(process)
        stack.callback(process.kill)
        return stack

    async def dial() -> None:
        options = ChannelOptions(
            tls=ChannelTls(side.ca_file), connect_timeout_s=READY_S
        )
        channel = GrpcTransport().open_channel(url, options)
        with suppress(NotSent):
            await channel.connect()
        await channel.close()

    stack.enter_context(ThreadPoolExecutor(1)).submit(lambda: asyncio.run(dial()))
    return stack


def address(where: str) -> Probe:
    """Reach the plain member at an IP address or at a socket in its directory."""

    def probe(side: Side) -> bool:
        port = side.plain.ports[0]
        return is_ok(side.path / where if where.isalpha() else (where, port), VERSION)

    return probe


def tls_socket(side: Side) -> bool:
    assert side.secure
    return is_ok(side.path / "tls.sock", VERSION, lenient(side.root.issue()))


def http(request: bytes) -> Probe:
    """Send raw HTTP."""
    return lambda side: is_ok((LOCAL, side.plain.ports[0]), request)


def keeps_http_1_0_open(side: Side) -> bool:
    request = b"GET /version HTTP/1.0\r\nconnection: keep-alive\r\n\r\n"
    return b"keep-alive" in exchange((LOCAL, side.plain.ports[0]), request)


def token(
    header: Mapping[str, Any] = {},
    prefix: str = "",
    key: bytes = SECRET,
    **changes: Any,
) -> Probe:
    """Read with a signed token. Times are relative to now, and None removes a claim."""

    def encode(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).rstrip(b"=").decode()

    def probe(side: Side) -> bool:
        port = side.plain.ports[0]
        head = {"alg": "HS256", "typ": "JWT", **header}
        claims = {"username": "root", "revision": AUTH_REVISION, "exp": 3600, **changes}
        claims = {name: value for name, value in claims.items() if value is not None}
        for name in {"exp", "nbf", "iat"} & claims.keys():
            text = isinstance(claims[name], str)
            moment = int(time.time()) + (int(claims[name]) if text else claims[name])
            claims[name] = str(moment) if text else moment
        signed = ".".join(encode(json.dumps(part).encode()) for part in (head, claims))
        digest = {"HS256": "sha256", "HS512": "sha512"}.get(head["alg"])
        signature = hmac.digest(key, signed.encode(), digest) if digest else b""
        authorization = f"authorization: {prefix}{signed}.{encode(signature)}"
        return is_ok(
            (LOCAL, port), post("/v3/kv/range", b'{"key":"YQ=="}', authorization)
        )

    return probe


def starts(*, again: bool = False, tls: bool = False, **flags: object) -> Probe:
    """Start with these flags; with ``again``, on the data of an ordinary first run."""

    def probe(side: Side) -> bool:
        extra: dict[str, object] = {}
        if again:
            extra["data_dir"] = make_identity(side.path).crt + ".data"
            side.start(**extra).stop()
        if tls:
            extra["cert_file"], extra["key_file"] = side.root.issue(LOCAL).pair
            extra["trusted_ca_file"] = side.ca_file
        try:
            side.start(**extra, **flags).kill()
        except RuntimeError:
            return False
        return True

    return probe
