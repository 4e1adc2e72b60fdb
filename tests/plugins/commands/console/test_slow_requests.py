"""No response takes away what the user has typed while it was pending, in Chromium."""

from __future__ import annotations

import pytest
from selenium.webdriver import Keys

from tests.plugins.commands.console.api import console_thread
from tests.support.browser import needs_chromium
from tests.support.process import wait_for

pytestmark = [pytest.mark.slow, needs_chromium]

HOLD = """
    const [fetch, route] = [window.fetch, arguments[0]];
    window.release = null;
    window.fetch = async (url, options) => {
        if (url !== `api/${route}`) return fetch(url, options);
        window.fetch = fetch;
        const response = await fetch(url, options);
        const body = await response.json();
        await new Promise((resolve) => (window.release = resolve));
        return Object.assign(response, { json: async () => body });
    };
"""
RELEASE = "release(); return new Promise((resolve) => setTimeout(resolve));"


@pytest.fixture(scope="module")
def console(server):
    with console_thread(server.url, allow_writes=True) as address:
        yield address


@pytest.fixture
def key(page, store, request):
    """A key that the page shows."""
    key = f"/slow/{request.node.name}"
    store.put(key, "old")
    page.go("keys", key=key)
    page.find(".detail h2", key)
    page.find(".value", "old")
    return key


def start_held(page, route, start):
    """Have ``start`` make a request, whose response waits for ``RELEASE``."""
    page.run(HOLD, route)
    start()
    wait_for(lambda: page.run("return Boolean(window.release)"), route, poll_s=0.03)


def edit(page, text):
    page.click(".detail button", "Edit")
    page.find("#draft").send_keys(Keys.END, text)


def save(page):
    page.click(".editor button", "Save")


def draft(page):
    return page.find("#draft").get_property("value")


def discard(page):
    page.click(".editor button", "Cancel")
    page.driver.switch_to.alert.accept()


def test_text_typed_during_a_save(page, store, key):
    """It stays, counts as unsaved, and the next save needs no overwriting."""
    edit(page, " first")
    start_held(page, "put", lambda: save(page))
    page.find("#draft").send_keys(" second")
    page.run(RELEASE)
    page.find(".editor .notice", "not saved yet")
    assert (draft(page), store.get(key).value) == ("old first second", b"old first")
    page.click(".editor button", "Cancel")
    page.driver.switch_to.alert.dismiss()
    save(page)
    page.find(".facts")
    assert store.get(key).value == b"old first second"


@pytest.mark.parametrize(
    ("field", "stored"),
    [("#draft", {"": b"1+"}), ("#new-key", {"": b"1", "+": b"1"})],
    ids=["value", "key"],
)
def test_text_typed_during_a_creation(page, store, field, stored):
    """The next save changes the new key, or creates another one."""
    prefix = f"/slow/new/{len(stored)}/"
    page.go("keys", prefix=prefix, new="1")
    page.find(".breadcrumbs [aria-current]", f"{len(stored)}/")
    page.find("#draft").send_keys("1")
    start_held(page, "put", lambda: save(page))
    page.find(field).send_keys(Keys.END, "+")
    page.run(RELEASE)
    page.find(".editor .notice", "not saved yet")
    save(page)
    page.find(".facts")
    pairs = store.range(prefix=prefix)
    assert {p.key.decode().removeprefix(prefix): p.value for p in pairs} == stored


def test_text_typed_before_a_conflict_is_no_merge(page, store, key):
    """Save must not overwrite a value that the user had not seen while typing."""
    edit(page, " mine")
    store.put(key, "theirs")
    start_held(page, "put", lambda: save(page))
    page.find("#draft").send_keys(" too")
    page.run(RELEASE)
    page.find(".editor .value", "theirs")
    start_held(page, "put", lambda: save(page))
    page.run(RELEASE)
    assert (draft(page), store.get(key).value) == ("old mine too", b"theirs")
    discard(page)
    page.expect_failures(409)


def abandon_save(page):
    edit(page, "")
    save(page)
    page.click(".editor button", "Cancel")


def delete(page):
    page.click(".detail button", "Delete")
    page.driver.switch_to.alert.accept()


def load_twice(page):
    page.run("for (const _ of [1, 2]) document.dispatchEvent(new Event('written'))")


@pytest.mark.parametrize(
    ("route", "start"), [("put", abandon_save), ("delete", delete), ("key", load_twice)]
)
def test_editor_opened_during_a_request(page, key, route, start):
    """The late response leaves the editor alone."""
    # The key's pane would otherwise follow the write before the editor opens.
    page.run("getSelection().selectAllChildren(document.querySelector('.facts'))")
    start_held(page, route, lambda: start(page))
    edit(page, " typed")
    page.run(RELEASE)
    assert page.run("return document.querySelector('#draft')?.value") == "old typed"
    discard(page)


def test_search_text_survives_a_navigation(page, key):
    """The user leaves the field before its text has reached the address."""
    script = """
        const field = document.querySelector("[type=search]");
        field.value = "survives";
        field.dispatchEvent(new Event("input"));
        document.querySelector(".tabs a:last-child").click();
    """
    page.run(script)
    page.find(".rows", "1 key found")
    assert page.find("[type=search]").get_property("value") == "survives"
