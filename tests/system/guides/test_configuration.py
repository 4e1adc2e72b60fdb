"""The guide to configuration works as typed."""

import re

import pytest

from tests.support.manual import follow, opening, page
from tests.system.guides.default_address import own_address

GUIDE = "configuration.md"

pytestmark = pytest.mark.slow


def test_opening(tmp_path):
    """The server accepts the flags, and keeps its data where they say."""
    follow(opening(GUIDE), tmp_path, **own_address())
    assert (tmp_path / "data").is_dir()


@pytest.mark.long
def test_whole_guide(tmp_path):
    """Files, variables, options and profiles give the values that the page shows."""
    (example,) = re.findall(r"```toml\n(.*?)```", page(GUIDE), re.DOTALL)
    (tmp_path / "revstore.toml").write_text(example)
    follow(page(GUIDE), tmp_path, **own_address())
