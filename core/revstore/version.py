"""The versions of revstore, of its stored data, and of the etcd API it implements."""

from __future__ import annotations

__version__ = "0.8.0"
"""The build reads the version from here. Package metadata is slow to look up."""
PREVIOUS_RELEASE = "0.7.0"
"""The oldest release that may run beside this one, in a cluster or a shared store."""
ETCD_API_VERSION = "3.7.1"
"""The etcd release that revstore is tested against.

Clients use it for feature detection: Kubernetes serves reads from its cache if progress
requests are reliable (3.5.13), and ``RangeStream`` was added in 3.7. It also determines
the cluster version negotiated with etcd members, and the valid downgrade target.
"""
CLUSTER_VERSION = ETCD_API_VERSION.rpartition(".")[0] + ".0"
"""Cluster versions must end in .0; even etcd 3.7.1 rejects a version of 3.7.1."""

DIRECTORY_FORMAT = 2
"""Version of the data directory. In format 2, its log may hold entries that were applied
by etcd's rules. A program that knows only format 1 would replay them to another state."""
DIRECTORY_FORMAT_MAX = 3
"""Version of a data directory that a program that knows only format 2 would misread.
It would take the values of layers for damage, and ignore the jump after a restore."""
ROW_FORMAT = 3
"""Version of the rows in the backend; ``revstore version`` calls it the data format."""


def revstore_version() -> str:
    """Return the version of this release."""
    return __version__
