"""Shared fixtures."""

from tests.support.members.fixtures import member

__all__ = ["member"]
