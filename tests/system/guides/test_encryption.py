"""The guide to encryption works as typed."""

import shutil

import pytest

from tests.support.manual import follow, opening, page
from tests.system.guides.default_address import own_address

GUIDE = "encryption.md"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl"),
]


def test_opening(tmp_path):
    """A value is not found in the files, and a start without the key is refused."""
    follow(opening(GUIDE), tmp_path, **own_address())


@pytest.mark.long
def test_whole_page(tmp_path):
    """The key is rotated, and the store is decrypted."""
    follow(page(GUIDE), tmp_path, **own_address())
