"""``--force-new-cluster-once`` uses each number once."""

from __future__ import annotations

import pytest

from revstore_membership.automatic.forcing import ForceRequest
from revstore_replica.damage.repair_files import RepairFiles
from revstore_replica.startup.layout import FORCED


def start(path, number):
    request = ForceRequest(RepairFiles(path), number)
    was_pending = request.is_pending
    request.use_up()
    assert not request.is_pending
    return was_pending


def test_only_a_higher_number_counts(tmp_path):
    """Going back to an older configuration revives no request."""
    numbers = (0, 2, 2, 0, 2, 1, 2, 3, 2, 3)
    assert [number for number in numbers if start(tmp_path, number)] == [2, 3]


@pytest.mark.parametrize("content", [b"", b"\xff", b"{}"])
def test_damaged_note(tmp_path, content):
    """It counts as the current number, and does not block the next one."""
    (tmp_path / FORCED).write_bytes(content)
    assert [number for number in (5, 5, 6) if start(tmp_path, number)] == [6]
