"""The fixture for a fake member."""

from tests.support.members.fixtures import member

__all__ = ["member"]
