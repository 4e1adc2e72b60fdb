"""Every stored form of the record of restores keeps its meaning."""

import pytest

import revstore
from revstore.errors import CompactedError
from tests.support.stores.released_data import expected, unpack
from tests.system.released.stored_jumps import DATA

pytestmark = pytest.mark.slow

ARCHIVES = sorted(DATA.glob("*/*.tar.gz"))


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.parent.name)
def test_restored_directory_jumps(archive, tmp_path):
    """Each write stays readable, and the revision after it is skipped."""
    with revstore.open(unpack(archive, tmp_path)) as store:
        for value, revision in expected(archive).items():
            assert store.get("key", revision=revision).value == value.encode()
            with pytest.raises(CompactedError):
                store.get("key", revision=revision + 1)
