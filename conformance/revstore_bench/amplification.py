"""Decides whether a run can say how much a store amplifies its writes and its size."""

from __future__ import annotations

from revstore_bench.stores import changes_size
from revstore_bench.workload import Workload
from revstore_member.replica.settings import FLUSH_INTERVAL_S

BYTES_MIN = 100_000_000
"""More than an engine's write buffer, and more than a log's preallocated file."""


def doubt_about_writes(round_s: float, stored_bytes: int) -> str:
    """Return why write amplification would mislead, or "".

    ``round_s`` is the mean length of a round, and ``stored_bytes`` the total of all.
    """
    if round_s < FLUSH_INTERVAL_S:
        return (
            f"rounds of under {FLUSH_INTERVAL_S:g} s flush more often than a store in "
            "use; increase --minutes"
        )
    if stored_bytes < BYTES_MIN:
        return (
            f"less than {BYTES_MIN / 1e6:g} MB was written, too little for an engine to "
            "merge its files; increase --minutes"
        )
    return ""


def doubt_about_space(workload: Workload) -> str:
    """Return why space amplification would mislead, or ""."""
    if workload.size_bytes < BYTES_MIN:
        return (
            f"with less than {BYTES_MIN / 1e6:g} MB of data, files of a fixed size "
            "dominate; increase --size"
        )
    if changes_size(workload):
        return "the amount of data changes during the run"
    return ""
