"""Makes all members of a cluster know the same forced recoveries.

The members keep a record, ``Recoveries``, of each start with ``--force-new-cluster``.
Additions are replicated through the log, but the records can still differ:

- A release without the record ignores those log entries. After an upgrade, the member
  lacks them.
- A member adds the facts from its own older files when it starts (``old_notes``).

So a starting member merges its peers' records with its own, and proposes the result if
any member lacks a part of it.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce

from msgspec.structs import replace

from revstore.interfaces.recoveries import Recoveries
from revstore_member.replica.peers.peer_status import PeerStatus
from revstore_member.replica.replica import Replica


def sync_records(replica: Replica, peers: Sequence[PeerStatus]) -> None:
    """Propose the merged record, unless this member and its peers all have it."""
    records = [
        peer.identity.recoveries
        for peer in peers
        if peer.identity and peer.identity.recoveries  # Older releases report none.
        if _is_in_our_cluster(replica, peer)
    ]
    # Peers report their records without the restores, which all members have anyway.
    records.append(replace(replica.store.recoveries, restores=()))
    merged = reduce(Recoveries.merged_with, records)
    if any(record != merged for record in records):
        # This adds it to our record, and delays serving until the log has it too.
        replica.recovery_record.share(merged)


def _is_in_our_cluster(replica: Replica, peer: PeerStatus) -> bool:
    """Return False for a peer that a forced recovery has separated from this member.

    It has the same cluster ID, but its record describes another history.
    """
    if not peer.lists(replica.member_id) or peer.member_id not in replica.member_ids:
        return False
    # The member lists are not enough: the two sides of a recovery list each other until
    # they have replayed their logs.
    if peer.find_recovery_without(replica.member_id) is not None:
        return False
    recoveries = replica.store.recoveries.forced
    return all(peer.member_id not in recovery.removed for recovery in recoveries)
