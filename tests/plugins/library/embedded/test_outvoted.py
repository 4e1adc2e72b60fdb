"""A program opens the directory of a member that a majority has outvoted."""

import pytest

import revstore
from revstore_member.replica.damage.repair_files import RepairFiles
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.layout import OUTVOTED


@pytest.mark.parametrize("shared", [False, True])
def test_store_takes_over_the_verdict(tmp_path, caplog, shared):
    """Without it, nothing would report the difference, and an archive would copy it."""
    revstore.open(tmp_path).close()
    files = RepairFiles.of(MemberSettings(data_dir=tmp_path))
    files.write_note(OUTVOTED, b"keys")
    revstore.open(tmp_path, shared=shared).close()
    assert "differs from the majority's (keys)" in caplog.text
