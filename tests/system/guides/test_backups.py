"""The guide to backups works as typed, on a loopback address of its own."""

import pytest

import revstore
from revstore.errors import RevstoreError
from tests.support.manual import opening, section
from tests.system.guides.default_address import follow_at_own_address

PAGE = "backups.md"

pytestmark = pytest.mark.slow


def sections(*titles):
    return "".join(section(PAGE, title) for title in titles)


def follow_with_archive(text, folder):
    """Give each server time for its last uploads, even on a busy machine."""
    patient = text.replace('--archive "', '--archive-close-timeout 60s --archive "')
    follow_at_own_address(patient, folder)


def test_opening(tmp_path):
    """A restored backup serves the original's key."""
    follow_at_own_address(opening(PAGE), tmp_path)


@pytest.mark.long
def test_variations_of_a_restore(tmp_path):
    """A backup can be checked, and restored with a bump or for a cluster."""
    text = opening(PAGE) + sections("Save a backup", "Restore a backup")
    follow_at_own_address(text.replace("10.0.0.", "127.0.1."), tmp_path)


@pytest.mark.long
def test_restores_from_an_archive(tmp_path):
    """The state before the mistake comes back by command, and at startup."""
    text = sections(
        "Back up continuously",
        "Restore to a moment",
        "Verify the archive",
        "Restore at startup",
    )
    follow_with_archive(text, tmp_path)


@pytest.mark.long
def test_restore_to_a_time(tmp_path):
    """A time can stand for the revision, as the steps say."""
    note_time = (
        "```console\n"
        "$ BEFORE=$(python -c 'import time; print(f\"{time.time():.6f}\")')\n"
        "```\n"
    )
    steps = section(PAGE, "Restore to a moment")
    by_time = steps.replace("--to-revision 3", '--to-time "$BEFORE"')
    assert by_time != steps
    text = section(PAGE, "Back up continuously") + note_time + by_time
    follow_with_archive(text, tmp_path)


@pytest.mark.long
def test_encryption(tmp_path):
    """The archive restores with its key, and not without it."""
    text = section(PAGE, "Encrypt the archive")
    follow_with_archive(text, tmp_path)
    with pytest.raises(RevstoreError, match="encrypted"):
        revstore.restore((tmp_path / "encrypted").as_uri(), tmp_path / "no-key")


@pytest.mark.long
def test_from_python(tmp_path):
    """The file has the newest value; the example checks the archive's older one."""
    follow_at_own_address(section(PAGE, "Back up from Python"), tmp_path)
    with revstore.open(tmp_path / "from-file") as store:
        assert store.get("/app/config").value == b"v2"
