"""Fixtures for members and clusters, which a ``conftest.py`` can import."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.members.fake import FakeMember
from tests.support.members.virtual_cluster import MakeCluster, VirtualCluster


@pytest.fixture
def member() -> Iterator[FakeMember]:
    with FakeMember() as member:
        yield member


@pytest.fixture
def make_cluster(tmp_path: Path) -> Iterator[MakeCluster]:
    """Yield a factory for clusters whose leader is member "a"."""

    def make(**options: Any) -> VirtualCluster:
        cluster = stack.enter_context(VirtualCluster(tmp_path, **options))
        cluster.elect("a")
        return cluster

    with ExitStack() as stack:
        yield make


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> VirtualCluster:
    return make_cluster()
