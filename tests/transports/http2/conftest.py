"""Shared HTTP/2 fixtures."""

from __future__ import annotations

import pytest

from tests.support.http2.wire import ServerWire


@pytest.fixture
def wire() -> ServerWire:
    """Return a server connection that has completed the SETTINGS exchange."""
    return ServerWire()
