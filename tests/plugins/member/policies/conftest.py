"""Fixtures for members that have policies."""

import pytest

from tests.plugins.member.policies.members import PolicyMember
from tests.support.cli import cli

__all__ = ["cli"]


@pytest.fixture
def start(tmp_path):
    """Starts the one member of a test, with policies by name and with settings."""
    member = PolicyMember(tmp_path)
    yield member.start_with
    member.close()
