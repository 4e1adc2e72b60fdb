"""Reuses the member fixture from the API tests."""

from tests.api.conftest import member

__all__ = ["member"]
