"""Fixtures for the replica tests."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.replica.cluster import MakeCluster, VirtualCluster
from tests.replica.virtual import VirtualShell


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[VirtualShell]:
    """Yield a shell without an open member."""
    shell = VirtualShell(tmp_path)
    yield shell
    shell.close()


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
