"""Every page for users with few permissions, with TLS and against etcd, in Chromium."""

from __future__ import annotations

import re
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from selenium.webdriver import Keys

import revstore
from revstore.client import ChannelTls
from tests.plugins.commands.console.api import console_process
from tests.support.browser import Browser, needs_chromium
from tests.support.etcd import (
    ETCD,
    free_ports,
    needs_etcd,
    needs_tools,
    start_etcd,
    tool,
)
from tests.support.process import wait_for
from tests.support.server import start_server
from tests.support.tls.certificates import make_identity

pytestmark = [pytest.mark.slow, needs_chromium]

RAW_ERROR = re.compile(r"rpc error|etcdserver|code = |permission denied")
PAGES = [
    ("cluster", {}),
    ("keys", {}),
    ("keys", {"q": "config"}),
    ("keys", {"q": "needle", "in": "values"}),
    ("keys", {"rev": "3"}),
    ("keys", {"prefix": "/other/"}),
    ("keys", {"prefix": "/other/", "rev": "3"}),
    ("keys", {"key": "/app/config", "tab": "history"}),
    ("keys", {"key": "/other/config"}),
    ("keys", {"key": "/other/config", "tab": "history"}),
    ("leases", {}),
    ("leases", {"id": "7"}),
    ("space", {}),
    ("space", {"prefix": "/other/"}),
    ("load", {}),
]


class Cluster:
    """A server with TLS, on which ``ann`` may read a few keys, and ``bob`` none."""

    def __init__(self, url, ca):
        self.url, self.ca = url, ca
        self.tls = ChannelTls(ca.crt, *ca.issue(common_name="root").pair)

    def connect(self):
        return revstore.connect(self.url, tls=self.tls, timeout_s=60)

    def set_up(self):
        with self.connect() as root:
            for key in ("/app/config", "/other/config", "/single", "~last"):
                root.put(key, "needle")
            root.put("/other/leased", "", lease=root.lease(3600, lease_id=7))
            for name in ("root", "ann", "bob"):
                root.auth.add_user(name, "secret")
                root.auth.add_role(name)
                root.auth.grant_role(name, name)
            for keys in ({"prefix": "/app/"}, {"key": "/single"}, {"start": "~"}):
                root.auth.grant_permission("ann", "READ", **keys)
            root.auth.enable()

    @contextmanager
    def console(self, tab, *, user="", common_name="stranger"):
        cert, key = self.ca.issue(common_name=common_name).pair
        flags = [f"--cacert={self.ca.crt}", f"--cert={cert}", f"--key={key}"]
        flags += [f"--user={user}"] * bool(user)
        with console_process(
            self.url, Path(cert).with_suffix(".log"), *flags
        ) as address:
            tab.driver.get(address)
            try:
                yield tab
                tab.expect_failures(403)
            finally:
                tab.driver.get("about:blank")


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
def cluster(request, tmp_path_factory):
    path = tmp_path_factory.mktemp("secured")
    ca = make_identity(path, ca=True)
    identity = ca.issue("127.0.0.1")
    url = f"https://127.0.0.1:{free_ports(1)[0]}"
    flags = {
        "listen_client_urls": url,
        "advertise_client_urls": url,
        "cert_file": identity.crt,
        "key_file": identity.key,
        "trusted_ca_file": ca.crt,
        "client_cert_auth": True,
        "bcrypt_cost": 4,
    }
    if request.param:
        process = start_etcd(path / "data", binary=request.param, **flags)
    else:
        process = start_server("memory", path / "data", **flags)
    with process:
        cluster = Cluster(url, ca)
        cluster.set_up()
        yield cluster


@pytest.fixture(scope="module")
def tab(tmp_path_factory):
    with closing(Browser(tmp_path_factory.mktemp("profile"))) as browser:
        yield browser


@pytest.fixture
def page(cluster, tab):
    with cluster.console(tab, user="ann:secret"):
        yield tab


def visit(page, name, **params):
    """Open a page afresh, and return its text once every part has loaded."""
    page.go("nowhere")
    page.find("main", "No such page")
    page.go(name, **params)
    page.find(f".page-{name}")
    page.wait_gone(".loading")
    return page.run("return document.querySelector('main').innerText")


@pytest.mark.sample("revstore-*", "etcd-3.7-ann")
@pytest.mark.parametrize("user", ["ann", "bob"])
def test_each_page_shows_something_or_names_a_permission(cluster, tab, user):
    """No page has a server's raw error, and ann is refused only what is not hers."""
    with cluster.console(tab, user=f"{user}:secret"):
        for name, params in PAGES:
            text = visit(tab, name, **params)
            assert not RAW_ERROR.search(text), (name, params, text)
            alerts = tab.texts("[role=alert]")
            is_hers = name not in ("leases", "load") and "/other/" not in f"{params}"
            assert not (user == "ann" and is_hers and alerts), (name, params)
            for alert in alerts:
                assert re.search("needs (permission to read|the root role)", alert), (
                    name,
                    params,
                )


@pytest.mark.sample("revstore-certificate", "etcd-3.4-password")
@pytest.mark.parametrize(
    "login",
    [{"user": "ann:secret"}, {"common_name": "ann"}],
    ids=["password", "certificate"],
)
def test_keys_follow_all_readable_ranges(cluster, tab, login):
    """Live changes cover a prefix, a key and an open range, as do the differences."""
    with cluster.console(tab, **login), cluster.connect() as root:
        assert "this user may read" in visit(tab, "keys")
        assert tab.texts(".row") == ["/app/", "/single", "~last"]
        assert not tab.texts("[role=alert]")
        for key in ("~last", "/other/config", "/single", "/app/config"):
            root.put(key, "needle")
        wait_for(lambda: len(tab.texts(".feed td a")) == 3, "three changes")
        assert sorted(tab.texts(".feed td a")) == ["/app/config", "/single", "~last"]
        visit(tab, "keys", rev="3")
        assert tab.texts(".feed td a") == ["/single", "~last"]


@pytest.mark.sample("revstore")
def test_search_denies_only_an_unreadable_folder(page):
    """That no readable key can start with the text is no error."""
    visit(page, "keys")
    page.find("[type=search]").send_keys("config")
    page.find(".rows", "1 key found")
    page.wait_gone(".loading")
    assert (page.texts(".row.key"), page.texts("[role=alert]")) == (["/app/config"], [])
    assert "keys that start with '/other/'" in visit(
        page, "keys", prefix="/other/", q="c"
    )


@pytest.mark.sample("revstore")
def test_refused_changes_name_their_keys(page):
    """The editor keeps its text, and an action is refused in its preview."""
    visit(page, "keys", prefix="/app/", key="/app/config")
    page.click("button", "Delete folder")
    page.find("dialog [role=alert]", "write all keys that start with '/app/'")
    page.click("dialog button", "Cancel")
    page.click("button", "Edit")
    page.find("#draft").send_keys(Keys.END, "s")
    page.click("button", "Save")
    page.find(
        ".editor [role=alert]", "needs permission to read and write '/app/config'"
    )
    assert page.find("#draft").get_property("value") == "needles"
    page.click("button", "Cancel")
    page.driver.switch_to.alert.accept()
