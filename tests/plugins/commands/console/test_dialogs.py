"""Actions, the search in values, rendered values and the archive, in Chromium."""

from __future__ import annotations

import gzip
import re
import threading

import pytest
from selenium.webdriver import Keys

import revstore
from revstore_commands.console import value_search
from tests.plugins.commands.console.api import WriteGate, console_thread
from tests.support.browser import needs_chromium
from tests.support.process import READY_S, wait_for
from tests.support.server import start_server
from tests.support.stores.kubernetes_values import (
    PASSWORD,
    SECRET_KEY,
    leaks,
    secret_forms,
)

pytestmark = [pytest.mark.slow, needs_chromium]

MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def console(server):
    with console_thread(server.url, allow_writes=True) as address:
        yield address


@pytest.fixture
def visit(page, console):
    """A function that opens another console, until the test ends."""
    yield page.driver.get
    page.driver.get(console)
    page.errors()  # The other console has stopped under its page.


def contents(store, prefix):
    return {p.key.decode(): p.value.decode() for p in store.range(prefix=prefix)}


def confirm(page, verb, outcome):
    page.click("dialog .primary", verb)
    page.find("dialog .notice strong", outcome)


def close(page):
    page.press(Keys.ESCAPE)
    page.wait_gone("dialog")


def replace_text(page, selector, *keys):
    page.find(selector).send_keys(Keys.CONTROL, "a", Keys.NULL, *keys)


def test_restore_a_version_and_undo(page, store):
    """A version comes back after a preview with its diff, and Undo takes that back."""
    store.put("/version", MARKUP)
    store.put("/version", "bad")
    page.go("keys", key="/version", tab="history")
    page.click(".history details:nth-child(2) summary")
    page.click("button", "Restore this version")
    page.find("dialog .diff .added", MARKUP)
    page.find("dialog .counts", "in one transaction")
    assert page.texts("dialog .counts .badge") == ["1 to change"]
    assert store.get("/version").value == b"bad"
    confirm(page, "Restore", "Restored 1 key")
    assert store.get("/version").value == MARKUP.encode()
    page.click("dialog button", "Undo")
    page.find("dialog .diff .removed", MARKUP)
    confirm(page, "Restore", "Restored 1 key")
    assert store.get("/version").value == b"bad"
    close(page)
    page.find(".history summary", "version 4")


def test_restore_a_deleted_key_whose_lease_has_ended(page, store):
    """Such a key is skipped, until the user chooses to restore it without a lease."""
    store.put("/expired", "value", lease=(lease := store.lease(600)))
    store.revoke(lease)
    page.go("keys", key="/expired", tab="history")
    page.click("button", "Restore the deleted value")
    page.find("dialog .notice", "Skipping 1 key whose lease has ended")
    assert not page.texts("dialog .primary")
    page.click("dialog button", "Restore without a lease")
    page.find("dialog .notice", "will never expire")
    confirm(page, "Restore", "Restored 1 key")
    assert (store.get("/expired").value, store.get("/expired").lease) == (b"value", 0)
    close(page)


def test_restore_a_folder_with_a_conflict(page, store):
    """A key that changes after the preview is named and kept; a new preview shows it."""
    old = store.put_many({"/f/a": "1", "/f/b": "2"}).revision
    store.put_many({"/f/a": "changed", "/f/c": "3"})
    store.delete("/f/b")
    page.go("keys", prefix="/f/", rev=old)
    page.click("button", "Restore this folder")
    page.find("dialog .counts", "1 to create1 to change1 to delete")
    store.put("/f/a", "theirs")
    confirm(page, "Restore", "Nothing was written")
    page.find("dialog [role=alert]", "'/f/a' was changed after the preview")
    assert contents(store, "/f/") == {"/f/a": "theirs", "/f/c": "3"}
    page.click("dialog button", "Preview again")
    page.find("dialog .diff .removed", "theirs")
    confirm(page, "Restore", "Restored 2 keys, and deleted 1 key")
    assert contents(store, "/f/") == {"/f/a": "1", "/f/b": "2"}
    close(page)
    page.find("[aria-label='Live changes']")


def test_copy_and_rename_a_key_by_keyboard(page, store):
    """Enter alone writes nothing, and a taken name needs a choice."""
    store.put_many({"/k/a": "mine", "/k/taken": "other"})
    page.go("keys", key="/k/a")
    page.find(".detail button", "Copy").send_keys(Keys.ENTER)
    page.press(MARKUP, Keys.ENTER)
    page.find("dialog summary", f"/k/a{MARKUP}")
    assert page.driver.switch_to.active_element.text == "Cancel"
    page.press(Keys.SHIFT, Keys.TAB, Keys.TAB)
    page.press(Keys.ENTER)
    page.find("dialog .notice", "Copied 1 key")
    close(page)
    page.click(".detail button", "Rename")
    replace_text(page, "#destination", "/k/taken", Keys.ENTER)
    page.find("dialog [role=alert]", "The destination is taken")
    page.click("dialog button", "Overwrite")
    confirm(page, "Rename", "Renamed 1 key")
    close(page)
    page.find(".detail h2", "/k/taken")
    assert contents(store, "/k/") == {f"/k/a{MARKUP}": "mine", "/k/taken": "mine"}


def test_copy_rename_and_delete_a_folder(page, store):
    """The actions apply to the folder in focus, and a folder's name gets its slash."""
    store.put_many({"/d/a/1": "1", "/d/a/sub/2": "2", "/d/ab": "neighbor"})
    page.go("keys", prefix="/d/a/")
    page.find(".row.folder", "sub/")
    for verb, destination, done in [
        ("Copy", "/d/b", "Copied"),
        ("Rename", "/d/c/", "Renamed"),
    ]:
        page.click("button", f"{verb} folder")
        replace_text(page, "#destination", destination, Keys.ENTER)
        confirm(page, verb, f"{done} 2 keys")
        close(page)
    page.find(".breadcrumbs [aria-current]", "c/")
    assert contents(store, "/d/c/") == {"/d/c/1": "1", "/d/c/sub/2": "2"}
    page.click("button", "Delete folder")
    confirm(page, "Delete", "Deleted 2 keys")
    close(page)
    page.find(".rows", "No keys")
    assert list(contents(store, "/d/")) == ["/d/ab", "/d/b/1", "/d/b/sub/2"]


@pytest.mark.long
def test_large_action_is_stopped_and_interrupted(page, store, monkeypatch):
    """A stop and a closed page each give the total so far, and one undo covers both."""
    for start in range(0, 500, 100):
        store.put_many({f"/big/{n:03}": "" for n in range(start, start + 100)})
    gate = WriteGate(monkeypatch)
    page.go("keys", prefix="/big/")
    page.find(".row.key", "000")
    page.click("button", "Delete folder")
    page.find("dialog .notice", "Too large for one transaction")
    page.click("dialog .primary")
    page.find("dialog .progress", "Writing keys: 128 of 500")
    page.press(Keys.ESCAPE)
    page.press(Keys.ESCAPE)
    page.click("dialog button", "Stop")
    stops = "return performance.getEntriesByName(location.origin + '/api/stop').length"
    wait_for(lambda: page.run(stops), "the request to stop")
    gate.is_open = True
    page.find("dialog .notice", "Deleted 256 of 500 keys")
    gate.is_open = False
    page.click("dialog button", "Preview again")
    page.click("dialog .primary")
    page.find("dialog .progress", "128 of 244")
    page.driver.refresh()
    page.find(".banners", "Deleted 384 of 500 keys")
    assert store.count(prefix="/big/") == 116
    gate.is_open = True
    page.click(".banners button", "Undo")
    confirm(page, "Restore", "Restored 384 keys")
    close(page)
    page.wait_gone(".banners .notice")
    assert store.count(prefix="/big/") == 500


def test_editor_warns_about_broken_json(page, store):
    """Broken JSON replaces valid JSON only on request; other edits are not held up."""
    store.put("/json", '{"a": 1}')
    page.go("keys", key="/json")
    page.find(".detail h2", "/json")
    for text, warns in [('{"a": 2}', False), ('{"a": 2,}', True), ("{", False)]:
        before = store.get("/json").value
        page.click(".detail button", "Edit")
        replace_text(page, "#draft", text)
        page.click("button", "Save")
        if warns:
            page.find(".editor .notice", "This is not valid JSON")
            assert store.get("/json").value == before
            page.click("button", "Save anyway")
        page.find(".facts")
        assert store.get("/json").value == text.encode()


def test_objections_precede_writes(page, store):
    """A copy's preview and the editor both show what a renderer objects to."""
    key = "/registry/secrets/shop/db"
    store.put(key, "k8s:enc:aesgcm:v1:key1:abc")
    page.go("keys", key=key)
    page.click(".detail button", "Copy")
    replace_text(page, "#destination", f"{key}.old")
    page.click("dialog button", "Preview")
    page.find("dialog .notice", "tie an encrypted value")
    page.click("dialog button", "Cancel")
    page.click(".detail button", "Edit")
    replace_text(page, "#draft", "text")
    page.click("button", "Save")
    page.find(".editor .notice", "could not decode")
    assert store.get(key).version == 1
    page.click("button", "Save anyway")
    page.find(".facts")
    assert store.get(key).value == b"text"
    store.delete(key)
    page.expect_failures(409)


def test_objection_precedes_a_deletion(page, store):
    """The key stays until the user insists."""
    key = "/registry/configmaps/shop/copy"
    store.put(key, '{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"a"}}')
    page.go("keys", key=key)
    page.click(".detail button", "Delete")
    page.driver.switch_to.alert.accept()
    page.find(".detail .notice", "hides the original")
    assert store.get(key) is not None
    page.click("button", "Delete anyway")
    page.find(".detail", "does not exist")
    page.expect_failures(409)


def test_rendered_value_is_never_saved(page, store):
    """A compressed value is decoded in its view and live, but edited as its bytes."""
    page.go("keys", prefix="/gz/")
    page.find(".feed", "No changes yet")
    store.put("/gz/key", value := gzip.compress(b'{"on":true}'))
    page.click(".feed button", "Diff")
    page.find("dialog .diff .added", '"on": true')
    close(page)
    page.click(".feed a", "/gz/key")
    page.find(".value .field", '"on"')
    page.click(".choice button", "Hex")
    page.find(".value", "1f 8b")
    page.click(".choice button", "Decoded")
    page.click("button", "Edit")
    page.click("button", "Save")
    page.find(".facts", "Version2")
    assert store.get("/gz/key").value == value


def test_secret_is_hidden_until_asked_for(page, store):
    """It is YAML; its raw views, history, preview and editor each need a request."""
    store.put(SECRET_KEY, secret_forms(b"earlier")["protobuf"])
    store.put(SECRET_KEY, value := secret_forms(PASSWORD)["protobuf"])

    def is_shown():
        return leaks(page.run("return document.body.textContent"))

    def reveal(scope):
        page.find(f"{scope} .reveal", "Show hidden fields")
        assert not is_shown()
        page.click(f"{scope} .reveal")
        page.find(f"{scope} .reveal", "Hide fields")
        assert is_shown()
        page.click(f"{scope} .reveal")
        page.find(f"{scope} .reveal", "Show hidden fields")

    page.go("keys", key=SECRET_KEY.decode())
    page.find(".choice [aria-pressed=true]", "YAML")
    page.find(".value", "kind: Secret")
    for view in ("YAML", "Text", "Hex"):
        page.click(".choice button", view)
        reveal(".detail")
    page.click("button", "Edit")
    assert not page.texts("#draft")
    page.click("button", "Show them and edit")
    page.click("button", "Save")
    page.find(".facts", "Version3")
    assert store.get(SECRET_KEY).value == value
    page.click(".tabs a", "History")
    page.click(".history details:nth-child(2) summary")
    reveal(".history details:nth-child(2)")
    page.click(".history details:nth-child(3) summary")
    page.click(".history details:nth-child(3) button", "Restore")
    reveal("dialog")
    close(page)


def test_search_can_be_stopped(page, store, monkeypatch):
    """Stop ends a scan that is under way, and it resumes without losing a match."""
    store.put_many(dict.fromkeys(["/stop/1", "/stop/2", "/stop/3"], "needle"))
    gate, render = threading.Event(), value_search.try_render

    def held(key, value):
        if key == b"/stop/2":
            gate.wait(READY_S)
        return render(key, value)

    monkeypatch.setattr(value_search, "REPORT_TIME_S", -1)
    monkeypatch.setattr(value_search, "try_render", held)
    page.go("keys", prefix="/stop/", q="needle", **{"in": "values"})
    page.find(".rows .loading", "Searched 1 value")
    page.click(".row.more", "Stop")
    gate.set()
    page.find(".rows", "1 key found in 1 value so far")
    page.click(".row.more", "Search further")
    page.find(".rows", "3 keys found in 3 values")


def test_read_only_console(page, visit, server, store, monkeypatch):
    """It searches in values, pauses and resumes, offers no action, and refuses one."""
    monkeypatch.setattr(value_search, "MATCHES_MAX", 2)
    values = {"/v/a": f"one\ntwo {MARKUP}", "/v/b": "hay", "/v/c": "IMG", "/v/d": "img"}
    old = store.put_many(values).revision
    store.put("/v/b", "more hay")
    with console_thread(server.url) as address:
        visit(address)
        page.find(".session", "Read-only")
        page.go("keys", prefix="/v/", rev=old, key="/v/b", tab="history")
        page.find(".history .diff")
        assert not {"Restore", "Copy", "Rename", "Delete"} & {
            text.partition(" ")[0] for text in page.texts("button")
        }
        page.click(".search button", "Values")
        page.find("[aria-label='Search values']").send_keys("img")
        page.find(".rows", "2 keys found in 3 values so far")
        page.find(".row.match", f"line 2: two {MARKUP}")
        page.click(".row.more", "Search further")
        page.find(".rows", "3 keys found in 4 values")
        assert page.texts(".row.match mark") == ["img", "IMG", "img"]
        assert not page.errors()
        page.run(
            """import("/actions/action.js").then(({ startAction }) =>
                startAction({ kind: "delete", prefix: "/v/" }))"""
        )
        page.find("dialog [role=alert]", "restart it with --allow-writes")
        page.expect_failures(403)
        page.driver.get("about:blank")
    assert store.count(prefix="/v/") == 4


def test_archive_cell(page, visit, tmp_path, monkeypatch):
    """The Cluster page has the restorable revision, and says when the archive fails."""
    monkeypatch.setattr("revstore_commands.console.archive_health.LAG_MAX_S", 0)
    archive = tmp_path / "archive"
    flags = {"archive": archive.as_uri(), "archive_interval": "50ms"}
    with (
        start_server("memory", tmp_path / "data", **flags) as process,
        revstore.connect(process.url, timeout_s=60) as client,
        console_thread(process.url) as address,
    ):
        revision = client.put("key", "archived").revision
        visit(address)
        cell = "[data-label=Archive]"
        page.find(cell, f"Up to daterestores revision {revision}, base ")
        page.find(".tiles", "Healthy")
        archive.rename(tmp_path / "away")
        archive.touch()
        client.put("key", "not archived")
        assert re.fullmatch(
            rf"(.+ behind\nrestores revision {revision},|Not restorable for .+\n).*failures?",
            page.find(cell, "failure").text,
        )
        page.find(".tiles", "Degraded")
        page.driver.get("about:blank")
        process.kill()
