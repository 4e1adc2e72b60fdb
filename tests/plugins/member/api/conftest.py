"""Shared API fixtures."""

from __future__ import annotations

from tests.support.members.fixtures import member

__all__ = ["member"]
