"""Each page in Chromium, with hostile keys and large values."""

from __future__ import annotations

import asyncio
import re
from contextlib import AsyncExitStack, contextmanager
from random import Random

import psutil
import pytest
from selenium.webdriver import Keys

import revstore
from revstore_library.client.aio import connect
from tests.support.browser import needs_chromium
from tests.support.process import REVSTORE, LoggingProcess, wait_for
from tests.support.server import start_server

pytestmark = [pytest.mark.slow, needs_chromium]

MARKUP = "<img src=x onerror=alert(1)>"
HOSTILE = f"/t/{MARKUP}\u202e".encode() + b"\xff\n"
SHOWN = rf"{MARKUP}\xe2\x80\xae\xff\x0a"
LEASE = 2**63 - 5
LARGE_BYTES = 2 * 1024**2


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    path = tmp_path_factory.mktemp("pages") / "data"
    flags = {"name": "<b>m\u202e", "max_request_bytes": 2 * LARGE_BYTES}
    with start_server("memory", path, **flags) as process:
        yield process


@pytest.fixture(scope="module")
def store(server):
    with revstore.connect(server.url, timeout_s=60) as client:
        client.put(
            HOSTILE, f"{MARKUP}\x1b\u202e", lease=client.lease(900, lease_id=LEASE)
        )
        client.put("/t/large/binary", Random(0).randbytes(LARGE_BYTES))
        client.put(
            "/t/large/json", b"[" + b'"entry",' * (LARGE_BYTES // 8) + b'"last"]'
        )
        yield client


@pytest.fixture(scope="module")
def console(server, store, tmp_path_factory):
    command = [REVSTORE, "ui", "--port=0", "--allow-writes", "--command-timeout=60s"]
    command += ["--dial-timeout=60s", f"--endpoints={server.url}"]
    log = tmp_path_factory.mktemp("ui") / "log"
    with LoggingProcess(command, log, None) as process:
        process.spawn()
        address = process.wait_for_log(lambda text: re.search(r"(http://\S+)\n", text))[
            1
        ]
        token = address.partition("#token=")[2]
        assert token not in str(psutil.Process(process.pid).cmdline())
        yield address
        assert process.stop() == 0
        assert len(process.log_text.splitlines()) == 2, process.log_text


@contextmanager
def deaf_watcher(url, key):
    """Keep a watch open on an event loop that does not run."""

    async def start(stack):
        client = await stack.enter_async_context(connect(url, timeout_s=60))
        await stack.enter_async_context(client.watch(key))

    with asyncio.Runner() as runner:
        runner.run(start(stack := AsyncExitStack()))
        try:
            yield
        finally:
            runner.run(stack.aclose())


def test_cluster(page, console):
    """The member's name is text, a plot has a line, and the address has no token."""
    page.driver.get("about:blank")  # Another test may have left the first page.
    page.driver.get(console)
    page.find(".members tr", r"<b>m\xe2\x80\xae")
    page.find(".members tr", "Leader")
    page.find(".members tr", "memory")
    page.find(".tiles", "Healthy")
    page.find("[aria-label='Read latency'] .line")
    assert "token" not in page.driver.current_url
    assert not page.driver.get_cookies()


def test_tree_by_keyboard(page):
    """The arrow keys reach a hostile key, whose name and value are shown as text."""
    page.go("keys")
    page.find(".row.folder", "/t/").send_keys(Keys.RIGHT)
    page.find(".row.key", SHOWN)
    page.driver.switch_to.active_element.send_keys(Keys.DOWN)
    page.driver.switch_to.active_element.send_keys(Keys.ENTER)
    page.find(".value", rf"{MARKUP}\x1b\xe2\x80\xae")
    page.driver.refresh()
    page.find(".row[aria-current]", SHOWN)
    page.find(".facts", f"{LEASE:x}")


def test_paging_and_search(page, store):
    """A long folder comes in pages, and a search finds a key beyond the first."""
    for start in (0, 125):
        store.put_many({f"/many/{n:03}": "" for n in range(start, start + 125)})
    page.go("keys", prefix="/many/")
    page.find(".row.more")
    assert len(page.texts(".row.key")) == 200
    page.click(".row.more")
    page.find(".row.key", "249")
    page.find("[type=search]").send_keys("49")
    page.find(".rows", "3 keys found")
    assert page.texts(".row.key") == ["049", "149", "249"]


HOLD_LATER_PAGES = """
    const fetch = window.fetch;
    window.held = { count: 0, release: () => (window.fetch = fetch) };
    window.fetch = async (url, options) => {
        if (url.endsWith("children") && JSON.parse(options.body).start && !held.count++) {
            await new Promise((resolve) => options.signal.addEventListener("abort", resolve));
        }
        return fetch(url, options);
    };
"""
RELOAD_TREE = "document.dispatchEvent(new Event('written'))"


def test_show_more_survives_a_reload(page, store):
    """A reload neither replaces the pressed button, nor drops the page that it asked for.

    The watch's first report reloads the tree a second later, which used to do both.
    """
    for start in (0, 125):
        store.put_many({f"/race/{n:03}": "" for n in range(start, start + 125)})
    page.go("keys", prefix="/race/")
    page.find(".row.key[data-key='/race/199']")
    more = page.find(".row.more")
    store.put("/race/-first", "")
    page.run(RELOAD_TREE)
    page.find(".row.key", "-first")
    page.run(HOLD_LATER_PAGES)
    more.click()
    assert page.run("return held.count")
    page.run(RELOAD_TREE)
    page.find(".row.key", "249")
    page.run("held.release()")


def test_large_values(page):
    """Values of 2 MB are shown a part at a time, up to their last byte."""
    for key, part, end in [("binary", "Hex", "001ffff0"), ("json", "JSON", '"last"')]:
        page.go("keys", key=f"/t/large/{key}")
        page.find(".choice [aria-pressed=true]", part)
        page.find(".pager input").send_keys("9999", Keys.ENTER)
        assert len(page.find(".value", end).get_property("textContent")) < 40_000


def test_history_slider_and_live_changes(page, store):
    """A change appears live and as a diff, with all its digits; the slider goes back."""
    page.go("keys", prefix="/h/")
    page.find(".feed", "No changes yet")
    old = store.put("/h/config", '{"id":9007199254740993,"on":false}').revision
    store.put("/h/config", '{"id":9007199254740993,"on":true}')
    page.find(".row.key", "config")
    page.click(".feed a", "/h/config")
    page.find(".value.json", '"id": 9007199254740993')
    page.click(".tabs a", "History")
    page.find(".diff .removed", '"on": false')
    page.find(".diff .added", '"on": true')
    page.click(".tabs a", "Value")
    page.find("[type=range]:enabled").send_keys(Keys.LEFT)
    page.find(".value.json", '"on": false')
    assert f"rev={old}" in page.driver.current_url
    page.click("button", "Close")
    page.find("[aria-label='Changed since this revision']", "/h/config")


def test_history_reports_only_changes_that_it_lacks(page, store):
    """The watch can deliver a change after the history that shows it was requested."""
    revision = store.put("/late", "value").revision
    script = """
        const [key, revision] = arguments;
        const place = { get: () => ({ key, tab: "history" }), href: () => "#" };
        return import("./keys/detail.js").then(async ({ keyDetail }) => {
          const { signal } = new AbortController();
          const detail = keyDetail({ place, session: {}, signal });
          await detail.apply({ events: [{ key, mod_revision: revision }] });
          return detail.element.textContent;
        });
    """
    assert "This key has changed" not in page.run(script, "/late", f"{revision}")
    assert "This key has changed" in page.run(script, "/late", f"{revision + 1}")


def test_editor_gives_back_every_value(page):
    """Any mix of line endings, escapes and bytes survives the editor's text field."""
    pieces = ["\r\n", "\n", "\r", "\0", "\\", "x41", "\ufeff", "\U0001f600", "a", "\t"]
    random = Random(1)
    choices = [piece.encode() for piece in pieces] + [b"\xff", b"\xed\xa0\x80"]
    values = [b"".join(random.choices(choices, k=n % 6)) for n in range(400)]
    script = """
        return import("/keys/draft.js").then(({ NOTATIONS, notationFor }) =>
            arguments[0].map((value) => {
                const bytes = Uint8Array.from(value);
                const notation = NOTATIONS[notationFor(bytes)];
                const field = document.createElement("textarea");
                field.value = notation.toText(bytes);
                return [...notation.toBytes(field.value)];
            }));
    """
    assert list(map(bytes, page.run(script, list(map(list, values))))) == values


def test_edit_with_a_conflict(page, store):
    """A conflict keeps the user's text; saving keeps the line endings and the lease."""
    store.put("/edit", "a\r\nb", lease=LEASE)
    page.go("keys", key="/edit")
    page.click("button", "Edit")
    page.find("#draft").send_keys(Keys.CONTROL, Keys.END, Keys.NULL, "\nc")
    store.put("/edit", "theirs", lease=LEASE)
    page.click("button", "Save")
    page.find(".editor .value", "theirs")
    assert page.find("#draft").get_property("value") == "a\nb\nc"
    assert store.get("/edit").value == b"theirs"
    page.click("button", "Overwrite it")
    page.find(".facts")
    assert (store.get("/edit").value, store.get("/edit").lease) == (
        b"a\r\nb\r\nc",
        LEASE,
    )
    page.expect_failures(409)


def test_create_and_delete(page, store):
    """A key with a binary name can be created, and deleted after a confirmation."""
    page.go("keys", prefix="/new/")
    page.click("button", "New key")
    page.find("#new-key").send_keys(r"\xfe", Keys.ENTER)
    page.find(".value", "The value is empty")
    assert store.get(b"/new/\xfe").value == b""
    page.click(".detail button", "Delete")
    page.driver.switch_to.alert.accept()
    page.find(".detail", "does not exist")
    assert store.get(b"/new/\xfe") is None


def test_leases(page):
    """A lease has all the digits of its ID, and links to its keys."""
    page.go("leases")
    page.click("td a", f"{LEASE:x}")
    page.find("h1", f"{LEASE:x}")
    page.click(".card a", SHOWN)
    page.find(".detail h2", SHOWN)


def test_space(page, store):
    """The map drills down, and the page names a key that is rewritten in a loop."""
    for number in range(20):
        store.put(HOSTILE + b"loop", str(number))
    page.go("space")
    page.find("[aria-label='Most rewritten keys'] tbody tr:first-child", f"{SHOWN}loop")
    page.click("[aria-label=Contents] a", "t/")
    page.find("[aria-label=Contents]", SHOWN)
    page.click(".treemap a:has(.box)", "/t/large/binary")
    page.find(".detail h2", "/t/large/binary")


def test_space_colors(page, store):
    """The first level that branches has the colors, also beside a tiny key."""
    kinds = ("pods", "secrets", "events")
    for top, folder in [("/one/", "registry/"), ("/deep/", "a/b/c/d/")]:
        keys = [f"{top}{folder}{kind}/{n}" for kind in kinds for n in range(3)]
        store.put_many(dict.fromkeys(keys, "x" * 500))
    store.put("/one/compact_rev_key", "1")
    script = """return [...document.querySelectorAll(`.treemap a[href$="${arguments[0]}/"]`)]
        .map((link) => link.parentNode.classList[0])"""
    for top in ("/one/", "/deep/"):
        page.go("space", prefix=top)
        page.find(f".treemap a[href*='{top}']")
        assert len({page.run(script, kind)[0] for kind in kinds}) == 3


CONNECTION_CELLS = """
return [...document.querySelectorAll(arguments[0])].map(
  (row) => [...row.cells].map((cell) => cell.textContent))
"""
PRESS_IN_ROW = """
[...document.querySelectorAll(arguments[0])]
  .find((row) => row.cells[1].textContent === arguments[1]).querySelector("button").click()
"""


def test_load(page, server, store):
    """The page names a key in a loop, a client that lists all, and a deaf watcher."""
    with deaf_watcher(server.url, b"/deaf"):
        for _ in range(8):
            store.put("/deaf", bytes(LARGE_BYTES))
        page.go("load")

        def misbehave():
            for _ in range(5):
                store.put(HOSTILE + b"loop", "")
            store.count()
            rows = "".join(page.texts("[aria-label=Heaviest] tr"))
            return f"{SHOWN}loop" in rows and "(all keys)" in rows

        wait_for(misbehave, "the culprits", poll_s=0.1)
        page.find("[aria-label='Lagging watchers']", "/deaf")


def test_connections(page, server):
    """The Load page lists a connection with its watchers, and can close it."""
    with revstore.connect(server.url, timeout_s=60) as client:
        watches = [client.watch(f"/w/{n}") for n in range(7)]
        page.go("load")
        selector = "[aria-label=Connections] tr:has([data-label=Watchers])"

        def find_address():
            rows = page.run(CONNECTION_CELLS, selector)
            return next((row[1] for row in rows if row[4] == "7"), None)

        address = wait_for(find_address, "the watchers", poll_s=0.1)
        page.run(PRESS_IN_ROW, selector, address)
        page.find("dialog", address)
        page.click("dialog footer button", "Disconnect")
        page.wait_gone("dialog")
        assert f'"address":"{address}"' in server.run_log_text
        for watch in watches:
            watch.close()


def test_errors(page, store):
    """A compacted revision and a missing token each get a page that says so."""
    store.put("/last", "")
    store.compact()
    page.go("keys", rev=2)
    page.find(".rows [role=alert]", "has been compacted")
    page.click("button", "Latest")
    page.find(".row.key", "/last")
    page.expect_failures(410)
    token = page.run("const old = localStorage.token; localStorage.clear(); return old")
    page.driver.refresh()
    page.find("[role=alert]", "not signed in")
    page.run("location.hash = arguments[0]", f"#token={token}")
    page.find(".members")
    page.expect_failures(401)


def test_phone_width(page):
    """No page is wider than a phone."""
    phone = {"width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": False}
    page.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", phone)
    for name, params, content in [
        ("cluster", {}, ".plot svg"),
        ("keys", {"key": f"/t/{SHOWN}"}, ".value"),
        ("leases", {}, "td"),
        ("space", {"prefix": "/t/"}, ".treemap svg"),
    ]:
        page.go(name, **params)
        page.find(f".page-{name} {content}")
        assert page.run("return document.documentElement.scrollWidth") <= 360, name
    page.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})
