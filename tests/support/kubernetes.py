"""Run the stock Kubernetes API server against any etcd endpoints."""

from __future__ import annotations

import json
import shutil
import ssl
from collections.abc import Sequence
from contextlib import closing, suppress
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from secrets import token_hex
from threading import Event
from typing import Any

import pytest

from tests.support.etcd import free_ports, tool
from tests.support.process import LoggingProcess, format_flags
from tests.support.tls.certificates import make_identity

APISERVER = tool("kube-apiserver") or shutil.which("kube-apiserver")
NO_APISERVER = "kube-apiserver is not on PATH (conda-forge: kubernetes-server)"
START_S = 240.0
REQUEST_S = 90.0

needs_apiserver = pytest.mark.skipif(APISERVER is None, reason=NO_APISERVER)


class ApiServer(LoggingProcess):
    """An API server on a loopback port, and an administrator's client for it."""

    def __init__(self, path: Path, endpoints: Sequence[str], **flags: object) -> None:
        """``flags`` are more flags, such as ``etcd_cafile``; ``path`` gets its files."""
        assert APISERVER is not None, NO_APISERVER
        path.mkdir(parents=True, exist_ok=True)
        ca = make_identity(path, ca=True)
        serving, accounts = ca.issue("127.0.0.1"), ca.issue()
        (self.port,), self._token = free_ports(1), token_hex()
        (path / "tokens").write_text(f"{self._token},admin,admin,system:masters\n")
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(ca.crt)
        self.kubeconfig = path / "kubeconfig"
        self._write_kubeconfig(str(ca.crt))
        options = {
            "etcd_servers": ",".join(endpoints),
            "bind_address": "127.0.0.1",
            "advertise_address": "127.0.0.1",
            "endpoint_reconciler_type": "none",  # It rejects loopback addresses.
            "secure_port": self.port,
            "tls_cert_file": serving.crt,
            "tls_private_key_file": serving.key,
            "token_auth_file": path / "tokens",
            "service_account_issuer": "https://kubernetes.default.svc",
            "service_account_key_file": accounts.crt,
            "service_account_signing_key_file": accounts.key,
            "service_cluster_ip_range": "10.96.0.0/24",
            **flags,
        }
        command = [APISERVER, *format_flags(**options)]
        super().__init__(command, path / "apiserver.log", None)

    def _write_kubeconfig(self, ca_file: str) -> None:
        url = f"https://127.0.0.1:{self.port}"
        cluster = {"server": url, "certificate-authority": ca_file}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [
                {"name": "test", "context": {"cluster": "test", "user": "test"}}
            ],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))

    def start(self) -> None:
        """Start the server and wait until it is ready, killing it on failure."""
        self.spawn()
        try:
            self.wait_ready()
        except BaseException:
            self.kill()
            raise

    def wait_ready(self) -> None:
        """Wait until ``/readyz``, which checks the store too, reports success."""

        def is_ready(_: str) -> bool | None:
            Event().wait(0.5)  # Each attempt costs a TLS handshake.
            with suppress(OSError, HTTPException), self.open("GET", "/readyz") as reply:
                return reply.status == 200 or None
            return None

        self.wait_for_log(is_ready, START_S)

    def open(self, method: str, path: str, body: Any = None) -> HTTPResponse:
        """Send a request. A watch's response has one JSON event per line."""
        connection = HTTPSConnection(
            "127.0.0.1", self.port, timeout=REQUEST_S, context=self._tls
        )
        headers = {
            "authorization": f"Bearer {self._token}",
            "content-type": "application/json",
        }
        try:
            data = None if body is None else json.dumps(body)
            connection.request(method, path, data, headers)
            return connection.getresponse()
        finally:
            # The response keeps the socket open until it is closed itself.
            if connection.sock is not None:
                connection.sock.close()

    def call(self, method: str, path: str, body: Any = None, status: int = 200) -> Any:
        """Send a request, check its status, and return the decoded response."""
        with closing(self.open(method, path, body)) as response:
            text = response.read()
        assert response.status == status, (method, path, response.status, text)
        return json.loads(text)


def start_apiserver(path: Path, endpoints: Sequence[str], **flags: object) -> ApiServer:
    """Start an API server; use the result as a context manager."""
    server = ApiServer(path, endpoints, **flags)
    server.start()
    return server
