"""Starts servers with one TLS configuration, and tries a certificate on each listener."""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from functools import lru_cache, partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

from revstore.errors import ApiError, Code, TransportError
from revstore.interfaces.channel import ChannelOptions
from revstore.interfaces.peers import PeerTls
from revstore.proto import auth_pb2, rpc_pb2
from tests.support.etcd import READY, free_ports, tool
from tests.support.process import READY_S, REVSTORE, LoggingProcess
from tests.support.servers.raw_http import LOCAL
from tests.support.tls.certificates import Identity
from tests.support.transports import TRANSPORTS

Outcome = frozenset[str] | None
"""The users whose keys the client could read, or None if it was refused."""
Door = Callable[[Path, ssl.TLSVersion], Awaitable[Outcome]]
"""Connects with the chain and key in a file."""

ADMITTED: Outcome = frozenset()
EXTRA_DOORS = "client tcp", "client gateway", "client metrics"
"""These share their handshake with "client grpc", so they take turns."""
USERS = ("ann", "Ann", "ann ", "\u00e4nn", "bob", "ops", "ops, Example Inc")


class Presenter(ssl.SSLContext):
    """A client context that presents any certificate and verifies none."""

    rules = None

    @classmethod
    def of(cls, file: Path, version: ssl.TLSVersion, alpn: str = "h2") -> Presenter:
        return cls._load(file, file.read_bytes(), version, alpn)

    @classmethod
    @lru_cache(2)
    def _load(
        cls, file: Path, _: bytes, version: ssl.TLSVersion, alpn: str
    ) -> Presenter:
        context = cls(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_ciphers("ALL:@SECLEVEL=0")
        context.minimum_version = context.maximum_version = version
        context.set_alpn_protocols([alpn])
        context.load_cert_chain(file)
        return context

    async def refresh(self) -> None:
        """Do nothing; the transports call this before they connect."""


class Member:
    """One server. ``kinds`` are revstore's client and peer transports, or none for etcd."""

    def __init__(
        self,
        stack: ExitStack,
        directory: Path,
        security: Mapping[str, Any],
        *kinds: str,
    ) -> None:
        self.kinds = kinds or ("grpc", "etcd")
        self.name = "/".join(kinds) or "etcd"
        client, peer, metrics, tcp = (f"{LOCAL}:{port}" for port in free_ports(4))
        self.url, self.peer_url = f"https://{client}", f"https://{peer}"
        self.doors: dict[str, Door] = {
            f"client {self.kinds[0]}": partial(_log_in, self.kinds[0], self.url),
            f"peer {self.kinds[1]}": partial(_ask, self.kinds[1], self.peer_url),
        }
        path = directory / self.name.replace("/", "-")
        security = dict(security)
        crl = security.pop("crl-file")
        flags = {
            "name": "m",
            "data-dir": path,
            "listen-client-urls": self.url,
            "advertise-client-urls": self.url,
            "listen-peer-urls": self.peer_url,
            "initial-advertise-peer-urls": self.peer_url,
            "initial-cluster": f"m={self.peer_url}",
            "heartbeat-interval": 50,
            "election-timeout": 250,
            "unsafe-no-fsync": True,
            "enable-grpc-gateway": True,
        }
        if kinds[:1] == ("grpc",):
            flags["listen-client-urls"] = f"{self.url},tcps://{tcp}"
            self.doors["client tcp"] = partial(_log_in, "tcp", f"tcps://{tcp}")
            self.doors["client gateway"] = partial(_get, client, "/v3/auth/status")
        # etcd has no flag that keeps its metrics URL from asking DNS.
        skips_address = "skip-client-san-verification" in security
        if self.kinds[0] == "grpc" and (kinds or not skips_address):
            flags["listen-metrics-urls"] = f"https://{metrics}"
            door = "client metrics" if skips_address else "metrics http"
            self.doors[door] = partial(_get, metrics, "/livez")
        if kinds and skips_address:
            flags["metrics-skip-client-san-verification"] = True
        command = [REVSTORE, "serve"] if kinds else [str(tool("etcd"))]
        if kinds:
            command += [f"--transport={kinds[0]}", f"--peer-transport={kinds[1]}"]
        if crl:  # etcd takes revocation lists only as flags.
            flags |= {"client-crl-file": crl, "peer-crl-file": crl}
            flags |= _as_flags(security)
            command += [f"--{name}={value}" for name, value in flags.items()]
        else:
            flags |= {f"{s}-transport-security": security for s in ("client", "peer")}
            path.with_suffix(".json").write_text(json.dumps(flags, default=str))
            command.append(f"--config-file={path}.json")
        self.process = LoggingProcess(command, path.with_suffix(".log"), None)
        stack.enter_context(self.process).spawn()

    async def visit(
        self, file: Path, version: ssl.TLSVersion, extra: str
    ) -> dict[str, Outcome]:
        """Return the outcome at each listener; of ``EXTRA_DOORS``, only at ``extra``."""
        names = [n for n in self.doors if n == extra or n not in EXTRA_DOORS]
        visits = (self.doors[name](file, version) for name in names)
        return dict(zip(names, await asyncio.gather(*visits), strict=True))

    async def enable_auth(self, admin: Presenter) -> None:
        """Wait for the server, and let each user read only the key of that name."""
        self.process.wait_for_log(lambda text: READY in text or None)
        options = auth_pb2.UserAddOptions(no_password=True)
        channel = _open("grpc", self.url, admin)

        async def call(method: str, **fields: Any) -> None:
            request = getattr(rpc_pb2, f"Auth{method.removeprefix('Auth')}Request")
            path = f"/etcdserverpb.Auth/{method}"
            await channel.unary(path, request(**fields).SerializeToString())

        for user in ("root", *USERS):
            permission = auth_pb2.Permission(key=user.encode())
            await call("UserAdd", name=user, options=options)
            await call("RoleAdd", name=user)
            await call("RoleGrantPermission", name=user, perm=permission)
            await call("UserGrantRole", user=user, role=user)
        await call("AuthEnable")
        await channel.close()


def security_section(own: Identity, ca: Path, crl: Path | None) -> dict[str, Any]:
    """Return the settings that all configurations share, named as in etcd's file."""
    return {
        "cert-file": own.crt,
        "key-file": own.key,
        "trusted-ca-file": ca,
        "client-cert-auth": True,
        "crl-file": crl,
    }


def _as_flags(security: Mapping[str, Any]) -> dict[str, Any]:
    flags = {}
    for key, value in security.items():
        if key.startswith("allowed"):
            flags |= {f"{s}-cert-{key}": ",".join(value) for s in ("client", "peer")}
        else:
            flags[f"peer-{key}"] = value
            flags |= {} if key.startswith("skip") else {key: value}
    return flags


def _open(kind: str, url: str, context: Presenter) -> Any:
    transport = TRANSPORTS["tcp" if kind == "tcp" else "grpc"]()
    with patch("revstore_net.tls.client_context", lambda *_: context):
        return transport.open_channel(url, ChannelOptions(connect_timeout_s=READY_S))


async def _log_in(kind: str, url: str, *client: Any) -> Outcome:
    channel = _open(kind, url, Presenter.of(*client))

    async def read(user: str) -> ApiError | None:
        request = rpc_pb2.RangeRequest(key=user.encode(), serializable=True)
        try:
            await channel.unary("/etcdserverpb.KV/Range", request.SerializeToString())
        except ApiError as error:
            return error
        return None

    errors: Sequence[ApiError | None] = await asyncio.gather(*map(read, USERS))
    await channel.close()
    # Anything but an answer from the store counts as a refusal.
    if any(e and not e.message.startswith("etcdserver:") for e in errors):
        assert all(
            e and e.code in (Code.UNAVAILABLE, Code.UNAUTHENTICATED) for e in errors
        )
        return None
    return frozenset(user for user, e in zip(USERS, errors, strict=True) if not e)


async def _ask(kind: str, url: str, *client: Any) -> Outcome:
    if kind == "etcd":
        return await _get(url.partition("://")[2], "/members", *client)
    context = Presenter.of(*client)
    contexts = patch("revstore_net.tls.peer_contexts", lambda *_: (None, context))
    with contexts, patch("revstore_net.link.CLOSE_S", 0.01), suppress(TransportError):
        await TRANSPORTS[kind]().ask(url, b"", PeerTls("", ""), READY_S)
        return ADMITTED
    return None


async def _get(address: str, path: str, *client: Any) -> Outcome:
    context = Presenter.of(*client, "http/1.1")
    method = "POST" if path.startswith("/v3") else "GET"
    request = f"{method} {path} HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n"
    with suppress(ConnectionError, ssl.SSLError):
        reader, writer = await asyncio.open_connection(*address.split(":"), ssl=context)
        with closing(writer):
            writer.write(request.encode())
            status = (await reader.readline())[9:12]
            writer.transport.abort()
        return None if status in (b"", b"403") else ADMITTED
    return None
