"""Shared fixtures."""

from tests.support.members.fixtures import cluster, make_cluster

__all__ = ["cluster", "make_cluster"]
