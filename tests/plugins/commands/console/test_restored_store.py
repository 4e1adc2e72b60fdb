"""The console on a store whose history has the gap of a restore."""

import re

import pytest
from selenium.webdriver import Keys

import revstore
from tests.support.browser import needs_chromium
from tests.support.process import REVSTORE, LoggingProcess, wait_for
from tests.support.server import start_server

pytestmark = [pytest.mark.slow, needs_chromium]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    path = tmp_path_factory.mktemp("restored")
    with revstore.open(path / "source", backend="memory") as source:
        source.put("key", "old")
        source.backup(path / "backup.db")
    revstore.restore(path / "backup.db", path / "data", backend="memory")
    with start_server("memory", path / "data") as process:
        yield process


@pytest.fixture(scope="module")
def console(server, tmp_path_factory):
    command = [REVSTORE, "ui", "--port=0", f"--endpoints={server.url}"]
    with LoggingProcess(command, tmp_path_factory.mktemp("ui") / "log", None) as ui:
        ui.spawn()
        yield ui.wait_for_log(lambda text: re.search(r"(http://\S+)\n", text))[1]


def test_slider_leaves_out_the_skipped_revisions(page, server):
    """Each step back is a revision that can be read."""
    with revstore.connect(server.url, timeout_s=60) as store:
        jumped_to = store.put("key", "new").revision - 1
    page.driver.execute_script("location.hash = '#/keys'")
    slider = page.find("[aria-label='Revision slider'][max='3']")
    for revision in (jumped_to, 2, 1):
        slider.send_keys(Keys.LEFT)
        wait_for(
            lambda wanted=f"{revision}": (
                slider.get_attribute("aria-valuetext") == wanted
            ),
            f"revision {revision}",
        )
