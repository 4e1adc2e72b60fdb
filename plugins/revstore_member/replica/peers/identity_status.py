"""The part of ``PeerStatus`` that lets members detect a split cluster or a copy.

The fields serve the checks in ``revstore_features.integrity.identity``, which guard
against two failures (docs/design/identity.md).

A forced recovery, in a cluster of A, B and C:

1. A loses contact with B and C. An operator restarts it with ``--force-new-cluster``.
2. A removes B and C from its member list, and records that as a ``ForcedRecovery``. It
   now accepts writes alone, under the same cluster ID. A is called the *survivor*.
3. B and C can reach A again, ask for its status, and find that recovery.
4. If they were down during the recovery, they must not serve: together they are a
   majority of the old member list, and would accept writes that A never sees.
5. If they were only cut off from A, they have served clients all along, and must go on.
6. Two durations tell these cases apart. If the recovery was 10 minutes ago, and B has
   had a leader for an hour (``majority_s``), then B and C worked right through it.

A copied data directory:

a. A process starts on a copy of B's directory, so it has B's IDs.
b. If it connected to A and C, it would displace the real B's connections.
c. So it first asks for the status at B's URLs. If another process responds with B's
   IDs, the starting process concludes that it is the copy, and connects to no peer.
"""

from __future__ import annotations

import msgspec

from revstore.interfaces.recoveries import ForcedRecovery, Recoveries


class IdentityStatus(msgspec.Struct, frozen=True):
    """A running member's report on itself. Peers rely on the encoded field names."""

    process: int
    """A random number for this process.

    A copy has the original's IDs, so only this shows which of the two has responded.
    """
    may_be_copy: bool
    """True while the member connects to no peer, because it may run on a copy.

    Suppose that the real B restarts, and a stale DNS record leads its request (step c)
    to the copy. Without this field, the real B would conclude that it is the copy. So a
    response that has this set does not count in step c.
    """
    connected: frozenset[int] = msgspec.field(name="linked")
    """The members that this one has a connection to.

    A clone of B's whole machine may resolve B's host name to itself, and so get its own
    response in step c. It can then ask A and C. The clone has not connected to them
    yet, so if they report a connection to B, that must be the real B.
    """
    unix_time: float
    """The member's current time.

    A peer subtracts ``ForcedRecovery.unix_time`` to get the age of a recovery. Both
    times are from the same clock, so the machines' clocks need not agree.
    """
    own_recoveries: tuple[ForcedRecovery, ...] = msgspec.field(name="forcings")
    """The forced recoveries in which this member was the survivor."""
    majority_s: float
    """The time for which this member has had a leader, apart from brief elections."""
    splits: frozenset[float] = msgspec.field(name="outlived")
    """The forced recoveries during which this member kept its quorum, by their IDs.

    A recovery's ID is its ``unix_time``.

    Suppose that B and C go on (step 5), and later restart together. ``majority_s``
    begins at 0 again, so they would seem to have been down during the recovery, and
    would stop. They therefore add its ID to ``Recoveries.splits``, and report it here.
    """
    has_confirmed_forcings: bool = True
    """Always True; only peers on a release without ``recoveries`` read it.

    A survivor still lists the removed members until it has replayed its log. An older
    peer that finds itself in that list would ignore the recovery. This field tells it
    that the removals of all ``own_recoveries`` are already in the survivor's log.
    """
    recoveries: Recoveries | None = None
    """All forced recoveries that this member knows of; None in a release without them.

    A starting member merges those of its peers with its own, and proposes the result if
    any member lacks a part of it.
    """
