"""One server for all tests of the console, and a browser for each module of them."""

from __future__ import annotations

from contextlib import closing

import pytest

import revstore
from tests.support.browser import Browser
from tests.support.etcd import ETCD, needs_etcd, needs_tools, start_etcd, tool
from tests.support.server import start_server

FAST_ELECTION = {"heartbeat_interval": 10, "election_timeout": 100}


@pytest.fixture(scope="package")
def server(tmp_path_factory):
    with start_server("memory", tmp_path_factory.mktemp("console") / "data") as process:
        yield process


@pytest.fixture(scope="package")
def store(server):
    with revstore.connect(server.url, timeout_s=60) as client:
        yield client


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(None, id="revstore"),
        pytest.param(ETCD, id="etcd-3.4", marks=[pytest.mark.etcd, needs_etcd]),
        pytest.param(
            tool("etcd"), id="etcd-3.7", marks=[pytest.mark.etcd, needs_tools]
        ),
    ],
)
def target(request, tmp_path_factory):
    """A server whose history the tests may compact, and True if it is etcd."""
    path = tmp_path_factory.mktemp("target") / "data"
    if request.param:
        process = start_etcd(path, binary=request.param, **FAST_ELECTION)
    else:
        process = start_server("memory", path)
    with process:
        yield process.url, bool(request.param)


@pytest.fixture(scope="module")
def browser(console, tmp_path_factory):
    """A tab at the address that the module's ``console`` fixture gives."""
    with closing(Browser(tmp_path_factory.mktemp("profile"))) as tab:
        tab.driver.get(console)
        yield tab


@pytest.fixture
def page(browser):
    """The tab; the test fails if it logs an error, or if markup became an element."""
    yield browser
    assert not browser.errors()
    assert not browser.texts(":is(main, dialog, aside) img")
