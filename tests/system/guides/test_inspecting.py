"""The guide to inspecting works as typed; ``test_hook.py`` runs its renderer."""

import re
import subprocess

import pytest

import revstore
from tests.support.manual import follow, opening, section, steps
from tests.support.process import REVSTORE
from tests.support.server import start_server
from tests.support.stores.kubernetes_values import config_map, leaks, secret_forms
from tests.system.guides.default_address import own_address

GUIDE = "inspecting.md"

pytestmark = pytest.mark.slow


def test_opening(tmp_path):
    """``du`` and ``history`` print the tables that the page shows."""
    follow(opening(GUIDE), tmp_path, **own_address())


@pytest.mark.long
def test_space_changes_and_files(tmp_path):
    """These sections go on with the opening's store, and stop it in the end."""
    titles = (
        "Find what fills the store",
        "See what changed",
        "Read a backup or a stopped member",
    )
    text = opening(GUIDE) + "".join(section(GUIDE, title) for title in titles)
    follow(text, tmp_path, **own_address())


@pytest.mark.long
def test_console(tmp_path):
    """It prints its address, with another port if the usual one is taken."""
    ((command, shown),) = steps(section(GUIDE, "Use the web console"))
    with start_server("lmdb", tmp_path / "data") as server:
        words = [REVSTORE, *command.split()[1:], f"--endpoints={server.url}"]
        with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as console:
            try:
                printed = "".join(console.stdout.readline() for _ in shown.splitlines())
            finally:
                console.terminate()
    assert re.sub(r"\d+/#token=\S+", "2390/#token=...", printed) == shown


@pytest.mark.long
def test_kubernetes_objects(tmp_path):
    """Objects are shown as YAML, and a Secret's data only on request."""
    password = b"second password"
    with (
        start_server("lmdb", tmp_path / "data") as server,
        revstore.connect(server.url, timeout_s=60) as client,
    ):
        client.put("/registry/configmaps/shop/settings", config_map(b"production"))
        for each in (b"first password", password):
            client.put("/registry/secrets/shop/db", secret_forms(each)["protobuf"])
        text = section(GUIDE, "Read Kubernetes objects and other formats")
        *_, hidden, revealed = follow(text, tmp_path, ETCDCTL_ENDPOINTS=server.url)
    assert not leaks(hidden, password)
    assert leaks(revealed, password)
