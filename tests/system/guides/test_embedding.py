"""The guide to embedded stores works as typed.

``tests/plugins/library/store/test_docs.py`` runs each of its programs twice.
"""

import pytest

import revstore
from tests.support.manual import follow, page, section


@pytest.mark.slow
def test_opening(tmp_path):
    """The first example leaves its key in a closed store."""
    follow(page("embedding.md").partition("\n## ")[0], tmp_path)
    with revstore.open(tmp_path / "data") as store:
        assert store.get("greeting").value == b"hello"


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("shared", [True, "process"])
def test_look_inside(shared, tmp_path):
    """A program joins a store that is open here, and ``ctl`` reads what it wrote."""
    titles = "Share a store between processes", "Look inside a running store"
    with revstore.open(tmp_path / "data", shared=shared):
        follow("".join(section("embedding.md", title) for title in titles), tmp_path)


@pytest.mark.slow
@pytest.mark.long
def test_signal_handler(tmp_path):
    """The handler's write is stored, and it ends the program."""
    text = section("embedding.md", "Signals and other interrupts")
    ending = "\nsignal.raise_signal(signal.SIGTERM)\nsys.exit(1)\n```\n"
    follow(text.replace("\n```\n", ending), tmp_path)
    with revstore.open(tmp_path / "data") as store:
        assert store.get("status").value == b"stopped"
