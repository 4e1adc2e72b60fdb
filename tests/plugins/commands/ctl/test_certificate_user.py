"""A restricted user who logs in with a client certificate."""

import asyncio
import base64
import ssl
from pathlib import Path

import pytest

from revstore_commands.ctl.queries.identity import _common_name
from tests.support.console import open_api
from tests.support.etcd import (
    ETCD,
    free_ports,
    needs_etcd,
    needs_tools,
    start_etcd,
    tool,
)
from tests.support.server import start_server
from tests.support.tls.certificates import make_identity


def start(kind, directory, **flags):
    if kind == "revstore":
        return start_server("memory", directory, **flags)
    binary = ETCD if kind == "etcd-3.4" else tool("etcd")
    timing = {"heartbeat_interval": 10, "election_timeout": 100}
    return start_etcd(directory, binary=binary, **timing, **flags)


def add_users(ctl):
    for line in (
        *("put /a/1 v", "put /b/1 v", "put /c/1 v"),
        *("user add root:r", "user grant-role root root", "user add amy:a"),
        *("role add app", "user grant-role amy app"),
        "role grant-permission app read /a/ --prefix",
        "role grant-permission app read /c/ --prefix",
        "auth enable",
    ):
        ctl.out(line)


def check_du(amy, stranger):
    found = amy.json("du")
    assert [node["key"] for node in found["largest"]] == ["/a/1", "/c/1"]
    assert stranger.json("du --user amy:a") == found
    assert "permission denied" in amy.error("du /b/")
    assert "permission denied" in stranger.error("du")


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind",
    [
        "revstore",
        pytest.param("etcd-3.4", marks=[pytest.mark.etcd, needs_etcd]),
        pytest.param("etcd-3.7", marks=[pytest.mark.etcd, needs_tools]),
    ],
)
async def test_a_certificate_shows_what_a_password_does(kind, tmp_path, cli):
    """``du`` and the console's tree agree, and a password takes precedence."""
    authority = make_identity(tmp_path, ca=True)
    amy = authority.issue(common_name="amy").with_chain(authority)
    cert, key = authority.issue("127.0.0.1").pair
    url = f"https://127.0.0.1:{free_ports(1)[0]}"
    flags = {
        **{"listen_client_urls": url, "advertise_client_urls": url, "bcrypt_cost": 4},
        **{"cert_file": cert, "key_file": key, "trusted_ca_file": authority.crt},
        "client_cert_auth": "true",
    }
    runners = [
        cli.ctl(f"{url} --cacert {authority.crt} --cert {user.crt} --key {user.key}")
        for user in (amy, authority.issue(common_name="stranger"))
    ]
    with start(kind, tmp_path / "data", **flags):
        await asyncio.to_thread(add_users, runners[0])
        async with open_api(
            url, cacert=authority.crt, cert=amy.crt, key=amy.key
        ) as api:
            assert await api.names() == ["/a/", "/c/"]
        await asyncio.to_thread(check_du, *runners)


@pytest.mark.parametrize(
    ("label", "trust"),
    [("X509", ""), ("TRUSTED", ""), ("TRUSTED", "300c300a06082b06010505070302")],
)
def test_every_label_that_openssl_loads_names_the_user(label, trust, tmp_path):
    """``openssl x509 -addtrust clientAuth`` changes the label, and appends settings."""
    amy = make_identity(tmp_path, ca=True).issue(common_name="amy")
    encoded = ssl.PEM_cert_to_DER_cert((path := Path(amy.crt)).read_text())
    body = base64.encodebytes(encoded + bytes.fromhex(trust)).decode()
    name = f"{label} CERTIFICATE"
    path.write_text(f"-----BEGIN {name}-----\n{body}-----END {name}-----\n")
    ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(path, amy.key)
    assert _common_name(str(path)) == "amy"
