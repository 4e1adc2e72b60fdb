"""Undo, the keyboard, a short window and outdated lists, in Chromium."""

from __future__ import annotations

import pytest
from selenium.webdriver import ActionChains, Keys

from tests.plugins.commands.console.api import WriteGate, console_thread
from tests.support.browser import needs_chromium
from tests.support.process import wait_for

pytestmark = [pytest.mark.slow, needs_chromium]

LAPTOP = {"width": 1366, "height": 650, "deviceScaleFactor": 1, "mobile": False}
IS_IN_SIGHT = """
    const box = arguments[0].getBoundingClientRect();
    return [box.top + 3, box.bottom - 3].every((y) =>
        arguments[0].contains(document.elementFromPoint(box.left + box.width / 2, y)));
"""
TABS_MAX = 40


@pytest.fixture(scope="module")
def console(server):
    with console_thread(server.url, allow_writes=True) as address:
        yield address


@pytest.fixture(autouse=True)
def short_window(page):
    page.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", LAPTOP)


def fill(store, prefix, count):
    for start in range(0, count, 100):
        numbers = range(start, min(start + 100, count))
        store.put_many({f"{prefix}{n:03}": "needle" for n in numbers})


def confirm(page, outcome):
    page.click("dialog .primary")
    page.find("dialog .notice strong", outcome)


def finish(page):
    page.click("dialog button", "Done")
    page.wait_gone("dialog")


def type_keys(page, *keys):
    """Send keys to the window, and not to an element, which would get the focus first."""
    ActionChains(page.driver).send_keys(*keys).perform()


def focused(page):
    return page.run("return document.activeElement.textContent")


def tab_to(page, text):
    for _ in range(TABS_MAX):
        type_keys(page, Keys.TAB)
        if focused(page) == text:
            return
    raise AssertionError(f"Tab does not reach {text!r}")


def start_editing(page, key):
    page.go("keys", key=key)
    page.find(".detail h2", key)
    page.click(".detail button", "Edit")
    return page.find("#draft")


def save_and_be_refused(page, text):
    page.click("button", "Save")
    assert page.run(IS_IN_SIGHT, page.find(".editor .notice", text))


def test_undo_after_a_conflict(page, store):
    """A key that arrives after the preview takes a second run, and both are undone."""
    fill(store, "/late/", 5)
    page.go("keys", prefix="/late/")
    page.click("button", "Delete folder")
    page.find("dialog .counts", "5 to delete")
    store.put("/late/late", "late")
    confirm(page, "Deleted 5 keys")
    page.click("dialog button", "Preview again")
    confirm(page, "Deleted 6 keys")
    page.click("dialog button", "Undo")
    confirm(page, "Restored 6 keys")
    finish(page)
    assert store.count(prefix="/late/") == 6


def test_rename_is_undone_after_done(page, store, monkeypatch):
    """Its page is closed halfway, its banner finishes it, and it is undone later."""
    fill(store, "/from/", 260)
    gate = WriteGate(monkeypatch)
    page.go("keys", prefix="/from/")
    page.find(".row.key", "000")
    page.click("button", "Rename folder")
    page.find("#destination").send_keys(
        Keys.CONTROL, "a", Keys.NULL, "/to/", Keys.ENTER
    )
    page.click("dialog .primary", "Rename")
    page.find("dialog .progress", "Writing keys: 64 of 260")
    page.driver.refresh()
    page.find(".banners", "Renamed 64 of 260 keys")
    gate.is_open = True
    page.click(".banners button", "Preview the rest")
    confirm(page, "Renamed 260 keys")
    finish(page)
    page.wait_gone(".banners .notice")
    page.click("button", "Undo an action")
    page.find("dialog li:first-child", "Rename /from/ to /to/")
    page.click("dialog li button")
    confirm(page, "Restored 260 keys, and deleted 260 keys")
    finish(page)
    assert (store.count(prefix="/from/"), store.count(prefix="/to/")) == (260, 0)


def test_folder_action_and_edit_by_keyboard(page, store):
    """Tab reaches Focus and the folder's actions, and no step loses the focus."""
    store.put_many({"/tab/one/key": "", "/tab/two/key": "", "/tab/value": "old"})
    page.go("keys", prefix="/tab/")
    page.find(".row.folder", "two/")
    tab_to(page, "one/")
    type_keys(page, Keys.DOWN, Keys.TAB)
    assert focused(page) == "Focus"
    type_keys(page, Keys.ENTER)
    page.find(".breadcrumbs [aria-current]", "two/")
    type_keys(page, Keys.TAB, Keys.TAB, Keys.TAB, Keys.ENTER)
    page.find("dialog .primary", "Delete")
    tab_to(page, "Delete")
    type_keys(page, Keys.ENTER)
    page.find("dialog .notice", "Deleted 1 key")
    type_keys(page, Keys.ENTER)
    page.wait_gone("dialog")
    assert focused(page) == "Delete folder"
    page.go("keys", key="/tab/value")
    page.find(".value", "old")
    tab_to(page, "Edit")
    type_keys(page, Keys.ENTER, "!", Keys.TAB, Keys.ENTER)
    page.find(".facts", "Version2")
    assert focused(page) == "Edit"
    tab_to(page, "Delete")
    type_keys(page, Keys.ENTER)
    page.driver.switch_to.alert.accept()
    page.find(".detail", "does not exist")
    assert page.run("return document.activeElement.matches('.detail *')")


def test_plot_by_keyboard(page):
    """The arrow keys show a past value, as the pointer does."""
    page.go("cluster")
    page.find("[aria-label='Read latency'] .line")
    page.find("[aria-label='Read latency'] .plot").send_keys(Keys.LEFT)
    wait_for(lambda: page.texts("[aria-label='Read latency'] .cursor"), "the cursor")


def test_refusals_are_in_sight(page, store):
    """Each reason is on the screen, Save alone overwrites nothing, and a merge is saved."""
    store.put("/short", "{}")
    draft = start_editing(page, "/short")
    page.run("arguments[0].rows = 60; arguments[0].scrollIntoView(false)", draft)
    draft.send_keys("x")
    save_and_be_refused(page, "not valid JSON")
    draft.send_keys(Keys.BACKSPACE)
    store.put("/short", "theirs")
    for _ in range(2):
        page.run("arguments[0].scrollIntoView(false)", draft)
        page.run("document.querySelector('.editor .message').replaceChildren()")
        save_and_be_refused(page, "with the value below")
        assert store.get("/short").value == b"theirs"
    draft.send_keys(Keys.CONTROL, "a", Keys.NULL, "merged")
    page.click("button", "Save")
    page.find(".facts")
    assert store.get("/short").value == b"merged"
    page.expect_failures(409)


@pytest.mark.parametrize("has_ended", [False, True])
def test_deleted_key_with_a_lease(page, store, has_ended):
    """It gets its lease back, or becomes permanent only by a button that says so."""
    key, lease = f"/leased/{has_ended}", store.lease(600).id
    store.put(key, "", lease=lease)
    draft = start_editing(page, key)
    store.revoke(lease) if has_ended else store.delete(key)
    save_and_be_refused(page, "would never expire" if has_ended else "gets its lease")
    if has_ended:
        draft.send_keys("changed")
        page.run("document.querySelector('.editor .message').replaceChildren()")
        save_and_be_refused(page, "would never expire")
    page.click(
        "button", "Create it without a lease" if has_ended else "Create it again"
    )
    page.find(".facts")
    assert store.get(key).lease == (0 if has_ended else lease)
    page.expect_failures(409)


@pytest.mark.parametrize(
    "search", [{}, {"q": "0"}, {"q": "needle", "in": "values"}], ids=str
)
def test_lists_drop_deleted_keys(page, store, search):
    """After one deletion, and after more than a report of live changes holds."""
    prefix = f"/stale{len(search)}/"
    fill(store, prefix, 260)
    page.go("keys", prefix=prefix, **search)
    page.find(f"[data-key='{prefix}099']")
    page.find(".feed", "No changes yet")
    store.delete(f"{prefix}001")
    page.wait_gone(f"[data-key='{prefix}001']")
    store.delete(prefix=prefix)
    page.wait_gone(".row.key")
    if search:
        store.put(f"{prefix}new0", "needle")
        page.click(".row.more", "search again")
        page.find(".row.key", "new0")


def test_lease_shows_its_end(page, store):
    """The time left is not rounded up."""
    lease = store.lease(60 * 3600 + 1800).id
    page.go("leases", id=f"{lease:x}")
    page.find(".tiles", "2 days 12 hends ")
