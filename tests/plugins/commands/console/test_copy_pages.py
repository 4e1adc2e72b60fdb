"""The console on a backup file."""

import subprocess
import sys

import pytest

import revstore
from tests.support.browser import needs_chromium

pytestmark = [pytest.mark.slow, needs_chromium]


@pytest.fixture(scope="module")
def console(tmp_path_factory):
    folder = tmp_path_factory.mktemp("copy")
    with revstore.open(folder / "data") as store:
        store.put("greeting", "hello", lease=store.lease(60).id)
        store.backup(folder / "backup.db")
    command = [sys.executable, "-m", "revstore", "ui", "--port=0", "--file=backup.db"]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE) as process:
        try:
            yield process.stdout.readline().decode().split()[-1]
        finally:
            process.terminate()
            process.communicate()


def test_copy_does_not_look_like_a_cluster(page):
    """It has its file's name, and nothing about the temporary server."""
    page.find("#session", "Copy of backup.db")
    page.find(".row.key", "greeting")
    visible = "return [...document.querySelectorAll('.top nav a')].filter(a => a.offsetParent).map(a => a.textContent)"
    assert page.run(visible) == ["Keys", "Leases", "Space"]
    page.go("leases")
    assert "days" not in page.find("table", "60 s").text
