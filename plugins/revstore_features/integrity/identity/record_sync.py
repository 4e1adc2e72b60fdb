"""Makes all members of a cluster know the same forced recoveries.

A *forced recovery* is a start with ``--force-new-cluster``: one member, the *survivor*,
removes all others. Each member keeps a record of these, ``Recoveries``, and decides by
it whether it may serve. Suppose that A was forced, while B and C kept their quorum and
went on. Their records say so. If C's did not, C could stop after a restart, at the sight
of A, where B would keep serving.

Additions are replicated through the log, but an upgrade can leave the records unequal:

- Older releases have no such record, and skip the log entries that add to it. A member
  that has skipped an entry still lacks the addition after its upgrade.
- Some older releases kept the recoveries in local files. A starting member moves them
  into its own record (``old_notes``), without a log entry.

So whenever ``forced_recovery`` has requested the peers' status, as it does at the start,
a member merges their records with its own. It proposes the result if any member lacks a
part of it.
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
    # A record also lists the store's restores from backups. Peers omit those, because
    # all members have the same ones. Omit ours too, or the records would differ.
    records.append(replace(replica.store.recoveries, restores=()))
    merged = reduce(Recoveries.merged_with, records)
    if any(record != merged for record in records):
        # This adds it to our record, and delays serving until the log has it too.
        replica.recovery_record.share(merged)


def _is_in_our_cluster(replica: Replica, peer: PeerStatus) -> bool:
    """Return False for a peer that a forced recovery has separated from this member.

    That peer still has our cluster ID, but its record describes another history.
    """
    if not peer.lists(replica.member_id) or peer.member_id not in replica.member_ids:
        return False
    # The member lists are not enough. A removed member still lists the survivor, and
    # the survivor lists it too until it has replayed its log. So also check whether the
    # peer's recovery has removed us, or one in our record has removed the peer.
    if peer.find_recovery_without(replica.member_id) is not None:
        return False
    recoveries = replica.store.recoveries.forced
    return all(peer.member_id not in recovery.removed for recovery in recoveries)
