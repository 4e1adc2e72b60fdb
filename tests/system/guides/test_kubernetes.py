"""The guide to Kubernetes works as typed, as far as it can without a cluster."""

import pytest

from tests.support.manual import follow, page


@pytest.mark.slow
def test_opening(tmp_path):
    """A member with the profile becomes healthy."""
    outputs = follow(page("kubernetes.md"), tmp_path)
    assert "healthy" in outputs[-1].split()
