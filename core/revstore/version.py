"""Versions: of revstore, and of the etcd API that it speaks."""

from __future__ import annotations

from importlib.metadata import PackageNotFoundError, version

__version__: str
ETCD_API_VERSION = "3.7.1"
"""The etcd release that revstore is compared with.

Clients use features by it: Kubernetes reads from its cache if progress requests are
reliable (3.5.13), and ``RangeStream`` exists since 3.7. A member of etcd 3.7 agrees
with it on a cluster version, and ``etcdctl downgrade`` accepts one minor version less.
"""
CLUSTER_VERSION = ETCD_API_VERSION.rpartition(".")[0] + ".0"
"""Cluster versions have no patch number: etcd 3.7.1 does not join a cluster of 3.7.1."""

DATA_FORMAT = 1
"""Number of the data directory's layout."""


def revstore_version() -> str:
    """Version of the installed distribution."""
    try:
        return version("revstore")
    except PackageNotFoundError:
        return "unknown"


def __getattr__(name: str) -> str:
    """``__version__``, which takes a moment to find."""
    if name != "__version__":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return revstore_version()
