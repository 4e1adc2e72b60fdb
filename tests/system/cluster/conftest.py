"""Fixtures for tests that need a cluster."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import Cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """A running three-member cluster."""
    with Cluster(tmp_path) as cluster:
        cluster.start()
        yield cluster
