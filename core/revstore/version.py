"""The revstore version and the etcd API version that it implements."""

from __future__ import annotations

from importlib.metadata import PackageNotFoundError, version

__version__: str
ETCD_API_VERSION = "3.7.1"
"""The etcd release that revstore is tested against.

Clients use it for feature detection: Kubernetes serves reads from its cache if progress
requests are reliable (3.5.13), and ``RangeStream`` was added in 3.7. It also determines
the cluster version negotiated with etcd members, and the valid downgrade target.
"""
CLUSTER_VERSION = ETCD_API_VERSION.rpartition(".")[0] + ".0"
"""Cluster versions must end in .0; even etcd 3.7.1 rejects a version of 3.7.1."""

DATA_FORMAT = 1
"""Version of the data directory layout."""


def revstore_version() -> str:
    """Version of the installed distribution."""
    try:
        return version("revstore")
    except PackageNotFoundError:
        return "unknown"


def __getattr__(name: str) -> str:
    """Look up ``__version__`` lazily, because the lookup is slow."""
    if name != "__version__":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return revstore_version()
