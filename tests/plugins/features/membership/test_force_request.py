"""``--force-new-cluster-once`` uses each number once."""

from __future__ import annotations

import shutil

import pytest

import revstore
from revstore_features.membership.automatic.force_once import ForceRequest
from revstore_member.replica.damage.repair_files import RepairFiles
from revstore_member.replica.startup.layout import FORCE_FLAG, FORCED

SMALL_LOG = {"segment_bytes": 1 << 20}


def start(path, number):
    request = ForceRequest(RepairFiles(path), number)
    was_pending = request.is_pending
    request.use_up()
    assert not request.is_pending
    return was_pending


@pytest.fixture
def member(tmp_path):
    """The directory of a member that has run as a server."""
    revstore.open(tmp_path, backend="memory", wal_options=SMALL_LOG).close()
    (tmp_path / FORCE_FLAG).write_text("{}")
    return tmp_path


@pytest.mark.parametrize("lost", ["everything", "the data", "the notes"])
def test_member_without_a_past_uses_the_number_up(member, lost):
    """A restored directory has data, but no notes."""
    if lost != "the notes":
        shutil.rmtree(member / "member")
        (member / "revstore.json").unlink()
    if lost != "the data":
        (member / FORCE_FLAG).unlink()
    assert not start(member, 1)
    assert (member / FORCED).read_text() == "1"


def test_only_a_higher_number_counts(member):
    """Going back to an older configuration revives no request."""
    numbers = (0, 2, 2, 0, 2, 1, 2, 3, 2, 3)
    assert [number for number in numbers if start(member, number)] == [2, 3]


@pytest.mark.parametrize("content", [b"", b"\xff", b"{}"])
def test_damaged_note(member, content):
    """It counts as the current number, and does not block the next one."""
    (member / FORCED).write_bytes(content)
    assert [number for number in (5, 5, 6) if start(member, number)] == [6]
