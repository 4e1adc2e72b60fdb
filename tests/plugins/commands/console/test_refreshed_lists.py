"""A refresh moves neither the focus nor the rows in use, in Chromium."""

from __future__ import annotations

import re
from random import Random

import pytest
from selenium.webdriver import ActionChains, Keys

import revstore
from tests.plugins.commands.console.api import console_process
from tests.support.browser import needs_chromium
from tests.support.process import wait_for
from tests.support.server import start_server

pytestmark = [pytest.mark.slow, needs_chromium]

USERS = ("root", "ann", "<b>bob")
MOUNT = """
    const modules = ["/refresh.js", "/widgets/parts.js"].map((path) => import(path));
    return Promise.all(modules).then(([{ refresh }, { button, table }]) => {
        const root = document.createElement("div");
        document.querySelector("main").replaceChildren(root);
        let round = 0;
        window.draw = (ids) => {
            const drawn = ++round;
            const press = (id) => button("Press", () => (window.pressed = [id, drawn]));
            refresh(root, table([["ID", String], ["Action", press]], ids, (id) => id));
            return [...root.querySelectorAll("tbody tr")].map((row) => Number(row.dataset.id));
        };
    });
"""
CONNECTIONS = "[aria-label=Connections] tbody tr"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    path = tmp_path_factory.mktemp("lists") / "data"
    with start_server("memory", path, bcrypt_cost=4) as process:
        with revstore.connect(process.url, timeout_s=60) as client:
            for user in USERS:
                client.auth.add_user(user, "secret")
                client.auth.grant_role(user, "root")
            client.auth.enable()
        yield process


@pytest.fixture(scope="module")
def console(server, tmp_path_factory):
    log = tmp_path_factory.mktemp("ui") / "log"
    with console_process(server.url, log, "--user=root:secret") as address:
        yield address


def connect(server, user="root"):
    return revstore.connect(server.url, user=user, password="secret", timeout_s=60)


def focus(page, element):
    page.run("arguments[0].focus()", element)


def has_focus(page, element):
    return page.driver.switch_to.active_element == element


@pytest.mark.parametrize("device", ["keyboard", "pointer"])
def test_any_change_of_a_table(page, device):
    """The row in use keeps its place and its action; afterwards the order is the new one."""
    random = Random(1)
    page.go("nowhere")
    page.find("main", "No such page")
    page.run(MOUNT)
    shown = page.run("return draw([0, 1, 2, 3, 4, 5])")
    target = page.find("tr[data-id='3'] button")
    if device == "keyboard":
        focus(page, target)
    else:
        ActionChains(page.driver).move_to_element(target).perform()
    for _ in range(40):
        ids = random.sample(range(12), random.randint(0, 9))
        before, shown = shown, page.run("return draw(arguments[0])", ids)
        assert shown[:4] == [0, 1, 2, 3]
        assert set(shown) == {0, 1, 2, 3, *ids}
        survivors = [each for each in before if each in shown]
        assert shown[: len(survivors)] == survivors
    page.run("draw([9, 3])")
    actions = ActionChains(page.driver)
    (
        actions.send_keys(Keys.ENTER) if device == "keyboard" else actions.click()
    ).perform()
    assert page.run("return pressed") == [3, 42]
    page.click(".brand img")
    page.find(".members")


def test_table_out_of_use_takes_the_new_order(page):
    """Rows that are gone do not stay."""
    page.go("nowhere")
    page.find("main", "No such page")
    page.run(MOUNT)
    random = Random(2)
    for _ in range(20):
        ids = random.sample(range(12), random.randint(0, 9))
        assert page.run("return draw(arguments[0])", ids) == ids


def test_disconnect_stays_with_its_client(page, server):
    """Another client becomes the heaviest; the dialog names the user, and returns the focus."""
    with connect(server, "ann") as ann, connect(server, "<b>bob") as bob:
        watches = [bob.watch(f"/w/{n}") for n in range(3)]
        ann.count()  # The member learns its user from a call.
        page.go("load")
        page.find(CONNECTIONS, "ann")
        row = page.find(CONNECTIONS, "<b>bob")
        target = row.find_element("css selector", "button")
        focus(page, target)
        addresses = page.texts(f"{CONNECTIONS} [data-label=Address]")
        watches += [ann.watch(f"/w/{n}") for n in range(47)]
        wait_for(lambda: "47" in page.texts("td[data-label=Watchers]"), "a refresh")
        assert has_focus(page, target)
        after = page.texts(f"{CONNECTIONS} [data-label=Address]")
        assert [a for a in after if a in addresses] == [
            a for a in addresses if a in after
        ]
        page.press(Keys.ENTER)
        page.find("dialog", "of the user <b>bob from")
        page.press(Keys.ESCAPE)
        page.wait_gone("dialog")
        assert has_focus(page, target)
        for watch in watches:
            watch.close()


def test_own_connections_are_marked(page, server):
    """That includes the console's probes, and no other connection of the same user."""
    with connect(server) as other, other.watch("/w"):
        page.go("cluster")
        page.find(".members")
        page.go("load")

        def marks():
            page.find(CONNECTIONS)
            rows = page.run(
                "return [...document.querySelectorAll(arguments[0])].map((row) => row.innerText)",
                CONNECTIONS,
            )
            # A connection that has closed has no age.
            open_rows = [row for row in rows if re.search(r"\d s\b|\d min", row)]
            return sorted("this console" in row for row in open_rows)

        wait_for(lambda: marks()[:3] == [False, True, True], "the marks", poll_s=0.1)
        page.click(f"{CONNECTIONS}:has(.badge.accent) button")
        page.find("dialog", "the console's own connections")
        page.press(Keys.ESCAPE)


def test_focus_stays_on_a_lease_and_on_a_change(page, server):
    """A new row above the focused one does not take its focus."""
    with connect(server) as client:
        client.lease(600, lease_id=0x20)
        page.go("leases")
        focus(page, link := page.find("td a", "020"))
        client.lease(600, lease_id=0x10)
        page.find("td a", "010")
        assert has_focus(page, link)
        page.go("keys", prefix="/feed/")
        page.find(".feed", "No changes yet")
        client.put("/feed/a", "1")
        focus(page, difference := page.find(".feed button", "Diff"))
        revision = client.put("/feed/a", "2").revision
        client.put("/feed/b", "1")
        page.find(".feed a", "/feed/b")
        assert has_focus(page, difference)
        page.press(Keys.ENTER)
        page.find("dialog", f"Created by revision {revision}")
        page.press(Keys.ESCAPE)
