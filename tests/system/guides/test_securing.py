"""The guide to securing a cluster works as typed."""

import pytest

from tests.support.manual import follow, page


@pytest.mark.slow
def test_authentication(tmp_path):
    """Three members use TLS, and users log in with a password or a certificate."""
    outputs = follow(page("securing.md"), tmp_path)
    assert any("value=b'on'" in output for output in outputs)
