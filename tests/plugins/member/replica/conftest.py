"""Fixtures for the replica tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.members.fixtures import cluster, make_cluster
from tests.support.members.virtual_shell import VirtualShell

__all__ = ["cluster", "make_cluster"]


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[VirtualShell]:
    """Yield a shell without an open member."""
    shell = VirtualShell(tmp_path)
    yield shell
    shell.close()
