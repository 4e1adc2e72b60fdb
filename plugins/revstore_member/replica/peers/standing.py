"""The facts that a member reports so that its peers can detect a split cluster.

They are part of ``PeerStatus``; docs/design/identity.md has the rules that use them.
They guard against two failures.

A forced recovery, in a cluster of A, B and C:

1. A loses contact with B and C. An operator restarts it with ``--force-new-cluster``.
2. A removes B and C from its member list, and records that as a ``Forcing``. It now
   accepts writes alone, under the same cluster ID. A is called the *survivor*.
3. B and C can reach A again, ask for its status, and find the record.
4. If they were down, they must not serve: together they are a majority of the old
   member list, and would accept writes that A never sees.
5. If they were only cut off from A, they have served clients all along, and must go on.
   They know this case by having had a leader for longer than the record's age.

A copied data directory:

1. A process starts on a copy of B's directory, so it has B's IDs.
2. If it connected to A and C, it would displace the real B's connections.
3. So it first asks for the status at B's URLs. If another process responds with B's
   IDs, it is a copy, and calls no peer.
"""

from __future__ import annotations

import msgspec

from revstore.interfaces.consensus import LogReader
from revstore.interfaces.recoveries import Forcing, Recoveries


def log_end(log: LogReader) -> tuple[int, int]:
    """Return the last entry's term and index. Raises: StorageError.

    Compare two results as Raft compares logs in an election: the log with the greater
    result has all committed entries of the other.
    """
    index = log.last_index()
    return log.term(index) or 0, index


class Standing(msgspec.Struct, frozen=True):
    """A running member's report on itself. The field names are part of the protocol."""

    process: int
    """A random number for this process.

    A copy has the original's IDs, so only this shows which of the two has responded.
    """
    may_be_copy: bool
    """True while the member calls no peer, because it may run on a copy.

    A stale DNS record can lead the original to its copy. It must not then conclude
    that it is the copy itself.
    """
    linked: frozenset[int]
    """The members that this one has a connection to.

    A cloned machine may resolve the original's name to itself, and so get its own
    response. It then finds the original here, as a connection that it has not made.
    """
    unix_time: float
    """The member's current time.

    A peer subtracts ``Forcing.unix_time`` to get the age of a recovery. Both times are
    from the same clock, so the machines' clocks need not agree.
    """
    forcings: tuple[Forcing, ...]
    """The forced recoveries in which this member was the survivor."""
    majority_s: float
    """The time for which this member has had a leader, apart from brief elections."""
    outlived: frozenset[float]
    """The IDs of the recoveries during which this member's majority kept working.

    Suppose that B and C go on (step 5), and later both restart. ``majority_s`` begins
    at 0 again, so they would seem to have been down during the recovery, and would
    stop. They therefore add its ID to their record, and report it here.
    """
    has_confirmed_forcings: bool = True
    """Always True, since the record is in the log. A peer on 0.7.0 requires the field."""
    recoveries: Recoveries | None = None
    """The member's record, without the restores; None if its release keeps none."""
