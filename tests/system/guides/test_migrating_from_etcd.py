"""The guide to migrating works as typed, with a real etcd."""

import os

import pytest

from tests.support.etcd import TOOLS, needs_tools
from tests.support.manual import follow, opening, page

PAGE = "migrating-from-etcd.md"

pytestmark = [pytest.mark.slow, needs_tools]


@pytest.fixture(autouse=True)
def etcd_on_path(monkeypatch):
    monkeypatch.setenv("PATH", f"{TOOLS}", prepend=os.pathsep)


def test_opening(tmp_path):
    """revstore serves the key that a stopped etcd had."""
    follow(opening(PAGE), tmp_path)
    assert "ready to serve" in (tmp_path / "revstore.log").read_text()


@pytest.mark.long
def test_replace_one_member(tmp_path):
    """A revstore member has etcd's hash, and takes over from it."""
    outputs = follow(page(PAGE), tmp_path)
    (table,) = (text for text in outputs if ":12379, " in text and ":22379, " in text)
    etcd_hash, revstore_hash = (line.split(", ")[1] for line in table.splitlines())
    assert etcd_hash == revstore_hash
