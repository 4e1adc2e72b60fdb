"""Fixtures for a member that lists and limits its clients."""

import pytest

from revstore_features.clients.plugin import attach_member
from tests.support.cli import cli
from tests.support.members.featured import FeaturedMember

__all__ = ["cli"]


@pytest.fixture
def member(tmp_path):
    """A member with the users ann and bob."""
    member = FeaturedMember(tmp_path).start(attach_member)
    member.enable_auth("ann", "bob")
    yield member
    member.close()
