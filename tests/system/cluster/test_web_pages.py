"""A web page gets nothing from any port of a member with default settings."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

import revstore
from tests.support.browser import Browser, needs_chromium
from tests.support.etcd import free_ports
from tests.support.programs import run_program
from tests.support.server import start_server

pytestmark = pytest.mark.slow

EVERYTHING = json.dumps({"key": "AA==", "range_end": "AA=="})
ERASE = "/v3/kv/deleterange"
PROBES = {"http": "/version", "metrics": "/metrics", "peer": "/members"}
FETCH = """
    const [url, options, done] = arguments;
    fetch(url, options).then((response) => done(response.status), () => done(null));
"""


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    """The member's URLs by kind. Its key must outlive the tests."""
    kinds = ("grpc", "tcp", *PROBES)
    ports = zip(kinds, free_ports(len(kinds)), strict=True)
    urls = {kind: f"http://127.0.0.1:{port}" for kind, port in ports}
    with (
        start_server(
            "memory",
            tmp_path_factory.mktemp("pages") / "data",
            listen_client_urls=f"{urls['grpc']},{urls['tcp'].replace('http', 'tcp')}",
            listen_client_http_urls=urls["http"],
            listen_metrics_urls=urls["metrics"],
            listen_peer_urls=urls["peer"],
            peer_transport="etcd",
        ),
        revstore.connect(urls["grpc"], timeout_s=60) as store,
    ):
        store.put("key", "value")
        yield urls
        assert store.get("key") is not None


def status(url, *options):
    command = "curl", "-s", "-o/dev/null", "--noproxy", "*", "-w%{http_code}"
    return int(run_program(*command, *options, url))


@pytest.mark.parametrize(
    ("kind", "version"),
    [
        *((kind, "--http1.1") for kind in PROBES),
        ("http", "--http2-prior-knowledge"),
        ("metrics", "--http2-prior-knowledge"),
    ],
)
def test_origin_is_refused(urls, kind, version):
    """The same listener serves a program."""
    url = urls[kind]
    assert status(url + PROBES[kind], version) == 200
    for origin in ("https://shop.example", "null", url):
        options = version, f"-HOrigin: {origin}"
        assert status(url + PROBES[kind], *options) == 403
        assert status(url + ERASE, *options, "-XOPTIONS") == 403
        for path in (ERASE, "/v3beta/kv/deleterange", "/v3/watch"):
            assert status(url + path, *options, f"-d{EVERYTHING}") == 403


@needs_chromium
def test_real_browser(urls, tmp_path):
    """A page at the server's own origin stands for one that has rebound its name."""
    post = {"method": "POST", "body": EVERYTHING}
    grpc = {"method": "POST", "headers": {"content-type": "application/grpc"}}
    with closing(Browser(tmp_path)) as browser:

        def fetch(url, options):
            return browser.driver.execute_async_script(FETCH, url, options)

        browser.driver.get(urls["http"] + "/version")
        assert fetch("/version", {}) == 200
        assert fetch(ERASE, post) == 403
        assert fetch(ERASE, post | {"referrerPolicy": "no-referrer"}) == 403

        browser.driver.get(urls["peer"] + "/version")
        for headers in ({}, {"accept-language": ""}):
            assert fetch("/members", {"headers": headers}) == 403
        for kind in urls.keys() - {"peer"}:
            assert fetch(urls[kind] + ERASE, post) is None
            assert fetch(urls[kind] + ERASE, post | {"mode": "no-cors"}) in (0, None)
            assert fetch(urls[kind] + "/etcdserverpb.KV/DeleteRange", grpc) is None
