"""Damaged backups in the first release's format are rejected, never half restored."""

import gzip
import hashlib
import itertools

import pytest

import revstore
from revstore.errors import CorruptionError
from revstore_member.backup.file import open_snapshot
from tests.support.stores.released_data import DATA

DUMP = gzip.decompress((DATA / "8fb6e99" / "backup.db.gz").read_bytes())


def frames():
    """Return where each frame starts and ends, except for the padding."""
    bounds = [8]
    while DUMP[bounds[-1]] != 4:
        start = bounds[-1]
        bounds.append(start + 9 + int.from_bytes(DUMP[start + 1 : start + 5], "big"))
    return list(itertools.pairwise(bounds))


def damaged_copies():
    for start, end in frames():
        yield DUMP[:start] + DUMP[end:]
        for position in (start, start + 1, start + 4, (start + end) // 2, end - 1):
            yield DUMP[:position]
            yield DUMP[:position] + bytes([DUMP[position] ^ 64]) + DUMP[position + 1 :]


def test_damage_is_found_without_the_final_checksum(tmp_path):
    """Each dropped, cut or changed frame is reported."""
    file = tmp_path / "backup.db"
    assert len(frames()) > 5
    for data in damaged_copies():
        file.write_bytes(data)
        with pytest.raises(CorruptionError, match=r"backup\.db is (corrupt|truncated)"):
            open_snapshot(file)


@pytest.mark.slow
def test_final_checksum_is_verified_if_present(tmp_path):
    """A dump as etcdctl saved it, with a SHA-256 at the end, must match that sum."""
    file, directory = tmp_path / "backup.db", tmp_path / "data"
    file.write_bytes(DUMP + bytes(32))
    with pytest.raises(CorruptionError, match="SHA-256"):
        revstore.restore(file, directory)
    assert not directory.exists()
    file.write_bytes(DUMP + hashlib.sha256(DUMP).digest())
    revstore.restore(file, directory)
    with revstore.open(directory) as store:
        assert store.get("counter").value == b"last"
