"""A real server reloads its CA file, and its metrics show the file's state."""

from __future__ import annotations

import json
import ssl

import httpx
import pytest

from tests.support.process import wait_for
from tests.support.server import start_server
from tests.support.tls.certificates import PEM, make_identity

pytest.importorskip("prometheus_client")
from prometheus_client.parser import text_string_to_metric_families

pytestmark = pytest.mark.slow

FAILED = "revstore_tls_reload_failed"
EXPIRY = "revstore_tls_certificate_expiry_timestamp_seconds"
ANY_TLS_PORT = "https://127.0.0.1:0"


def client_of(issuer, server_ca):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(server_ca.crt)
    context.load_cert_chain(*issuer.issue().pair)
    return httpx.Client(verify=context, timeout=20, trust_env=False)


def samples(client, url, file):
    """Return the metrics of a file. A name appears once, however many listeners use it."""
    text = client.get(f"{url}/metrics").raise_for_status().text
    found = [
        (sample.name, sample.value)
        for family in text_string_to_metric_families(text)
        for sample in family.samples
        if sample.labels.get("file") == str(file)
    ]
    assert len(found) == len(dict(found))
    return dict(found)


def expiry(identity):
    return identity.certificate.not_valid_after_utc.timestamp()


def test_broken_and_then_replaced(tmp_path):
    """An idle server reports a broken CA file, and then follows a new one everywhere."""
    old = make_identity(tmp_path, ca=True, days=(-1, 5))
    new = make_identity(tmp_path, ca=True, days=(-1, 9))
    leaf = old.issue("127.0.0.1")
    (ca_file := tmp_path / "ca").write_bytes(old.certificate.public_bytes(PEM))
    with start_server(
        "memory",
        tmp_path / "data",
        listen_client_urls=ANY_TLS_PORT,
        advertise_client_urls=ANY_TLS_PORT,
        listen_metrics_urls=ANY_TLS_PORT,
        cert_file=leaf.crt,
        key_file=leaf.key,
        trusted_ca_file=ca_file,
    ) as server:
        plain = next(x for x in server.run_log_text.splitlines() if "plain HTTP" in x)
        (metrics_url,) = json.loads(plain)["addresses"]
        with client_of(old, old) as client:
            assert samples(client, server.url, leaf.crt)[EXPIRY] == expiry(leaf)
            assert samples(client, server.url, ca_file)[FAILED] == 0
            ca_file.unlink()
            wait_for(lambda: "cannot reload" in server.run_log_text, "the error")
            state = samples(client, metrics_url, ca_file)
            assert state == {FAILED: 1, EXPIRY: expiry(old)}
        ca_file.with_suffix(".new").write_bytes(new.certificate.public_bytes(PEM))
        ca_file.with_suffix(".new").replace(ca_file)
        with client_of(new, old) as client, client_of(old, old) as retired:
            client.post(
                f"{server.url}/v3/maintenance/status", json={}
            ).raise_for_status()
            state = samples(client, metrics_url, ca_file)
            assert state == {FAILED: 0, EXPIRY: expiry(new)}
            for url in (server.url, metrics_url):
                with pytest.raises(httpx.TransportError):
                    retired.get(f"{url}/health")
        assert server.run_log_text.count("cannot reload the trusted CA file") == 1
