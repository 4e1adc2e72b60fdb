"""Test certificates, generated with the openssl command."""

from __future__ import annotations

import shutil
import ssl
import subprocess
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from revstore.interfaces.channel import ChannelTls
from revstore.interfaces.peers import PeerTls
from revstore.interfaces.transport import TlsOptions


class Authority:
    """A CA and the certificates it has signed, stored in one directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        openssl = shutil.which("openssl")
        if openssl is None:
            pytest.skip("needs the openssl command to generate certificates")
        self._openssl = openssl
        self._generate("ca", "test-ca")

    def path(self, name: str) -> str:
        """Return the path to a file in the directory."""
        return str(self.directory / name)

    def sign(self, name: str, subject: str, alt_names: str = "") -> None:
        """Create NAME.crt and NAME.key, signed by the CA."""
        signed = ["-CA", "ca.crt", "-CAkey", "ca.key"]
        if alt_names:
            signed += ["-addext", f"subjectAltName={alt_names}"]
        self._generate(name, subject, *signed)

    def key_pair(self, name: str) -> tuple[str, str]:
        return self.path(f"{name}.crt"), self.path(f"{name}.key")

    def server_tls(self, **changes: Any) -> TlsOptions:
        return structs.replace(TlsOptions(*self.key_pair("server")), **changes)

    def client_tls(self, name: str = "", **changes: Any) -> ChannelTls:
        cert, key = self.key_pair(name) if name else ("", "")
        return structs.replace(ChannelTls(self.path("ca.crt"), cert, key), **changes)

    def peer_tls(self, name: str, **changes: Any) -> PeerTls:
        tls = PeerTls(*self.key_pair(name), self.path("ca.crt"))
        return structs.replace(tls, **changes)

    def ssl_context(self, *alpn: str) -> ssl.SSLContext:
        """Return a standard library client context that trusts this CA."""
        context = ssl.create_default_context(cafile=self.path("ca.crt"))
        # Python 3.13 demands extensions that Go and revstore do not.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if alpn:
            context.set_alpn_protocols(alpn)
        return context

    def _generate(self, name: str, subject: str, *extra: str) -> None:
        command = f"{self._openssl} req -x509 -newkey ec -pkeyopt"
        command += " ec_paramgen_curve:P-256 -nodes -days 2"
        command += f" -subj /CN={subject} -keyout {name}.key -out {name}.crt"
        subprocess.run(
            [*command.split(), *extra],
            cwd=self.directory,
            check=True,
            capture_output=True,
        )
