"""The metrics that report the comparisons of the members' data (``agreement``)."""

from __future__ import annotations

from collections.abc import Iterator

from revstore_features.integrity.agreement.check import DigestCheck
from revstore_member.replica.replica import Replica
from revstore_member.server.metric_families import Family, gauge


def collect(replica: Replica) -> Iterator[Family]:
    """Yield the metrics, each with one sample per member."""
    differences = replica.components.find(DigestCheck).differences
    diverged = []
    compared = []
    for member in replica.members():
        labels = {"member": f"{member.ID:x}", "name": member.name}
        diverged.append((labels, member.ID in differences.odd_members))
        if member.ID in differences.compared_at:
            compared.append((labels, differences.compared_at[member.ID]))
    yield gauge("revstore_member_diverged", "1 if the member's data differs.", diverged)
    yield gauge(
        "revstore_member_compared_timestamp_seconds",
        "Last comparison with the member's data.",
        compared,
    )
