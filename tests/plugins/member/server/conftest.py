"""Shared fixtures."""

from tests.support.cli import cli
from tests.support.members.fixtures import cluster, make_cluster

__all__ = ["cli", "cluster", "make_cluster"]
