"""Makes all members agree on the store's past restores and forced recoveries.

Every member has a record of them, ``Recoveries``. This module proposes two kinds of
addition to it, and keeps the member from serving until they have been applied:

- **The jump after a restore.** A store at revision 900 is restored from a backup at
  revision 500. Clients have seen 501 to 900, so these must not be used again, and the
  store *jumps* to a much higher revision. That revision is taken from the clock, so
  members that each chose their own would disagree. The leader therefore proposes it, as
  the first request of its term.
- **Uses of** ``--force-new-cluster`` **that only some members know of** (``share``). A
  member decides by its record whether it may still serve when it meets a former peer.
  With different records, one member could stop while another goes on.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from revstore.common import logs
from revstore.errors import ApiError
from revstore.interfaces.recoveries import Recoveries, Restore
from revstore.types import ApplyResult
from revstore_member.replica.components import Component
from revstore_member.replica.member_state import ConsensusView
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.replica.storage.flusher import Flusher
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.apply.recoveries import (
    add_forced_recoveries,
    jump_target,
    make_request,
)
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import Tag

LOG = logs.get(__name__)


class RecoveryRecord(Component):
    """Proposes the additions to the record."""

    def __init__(
        self,
        *,
        store: Store,
        cluster: ClusterState,
        view: ConsensusView,
        wall_now: Callable[[], float],
        proposer: Proposer,
        flusher: Flusher,
    ) -> None:
        self._store = store
        self._cluster = cluster
        self._view = view
        self._wall_now = wall_now
        self._proposer = proposer
        self._flusher = flusher
        self._is_proposing = False
        self._must_share = False
        """True while a peer's record may lack a recovery that this member's has."""

    def may_serve(self) -> bool:
        """Return False until both kinds of addition have been applied."""
        return not self._must_share and self._pending_restore() is None

    def tick(self, now: float) -> None:
        self.propose_if_due()

    def share(self, other: Recoveries) -> None:
        """Add another record's forced recoveries to ours, and then to every member's.

        A starting member calls this if its peers' records differ from its own. That
        happens if a member has run an older release, which ignores logged additions.
        """
        add_forced_recoveries(self._store, other)
        self._must_share = True
        self.propose_if_due()

    def propose_if_due(self) -> None:
        """Propose the next addition, if there is one. A failed one is retried.

        Call this as soon as the member leads. If another write, such as the expiry of a
        lease, came before the jump, it would get a revision that clients may have seen.
        """
        if self._is_proposing or not self._view.leader:
            return
        if self._view.is_leader and (restore := self._pending_restore()):
            target = jump_target(restore.revision, self._wall_now())
            LOG.warn(
                "skipping the revisions that clients may have seen before the restore",
                restored=restore.revision,
                revision=target,
            )
            self._is_proposing = True
            jump = Recoveries((replace(restore, jumped_to=target),))
            self.propose(jump, self._on_jump_finished)
        elif self._must_share:
            self._is_proposing = True
            # Leave out the restores: in an entry, a restore means "jump now".
            additions = replace(self._store.recoveries, restores=())
            self.propose(additions, partial(self._on_shared, self._store.recoveries))

    def propose(self, additions: Recoveries, done: Callable[[bool], None]) -> None:
        """Add to every member's record. ``done`` gets True if that is known to be done."""

        def on_result(result: ApplyResult | ApiError) -> None:
            is_applied = isinstance(result, ApplyResult)
            if is_applied:
                # The entry is durable, but that is not enough. To decide whether it may
                # serve, a restarting member reads the record from its backend, before it
                # has replayed its log.
                self._flusher.sync_soon()
            done(is_applied)

        request = make_request(additions)
        # The additions travel in a lease checkpoint without leases, which etcd ignores.
        self._proposer.propose_internal(Tag.LEASE_CHECKPOINT, request, on_result)

    def _on_jump_finished(self, is_applied: bool) -> None:
        self._is_proposing = False

    def _on_shared(self, shared: Recoveries, is_applied: bool) -> None:
        self._is_proposing = False
        # ``share`` may have added more while the proposal was pending.
        self._must_share = not is_applied or shared != self._store.recoveries

    def _pending_restore(self) -> Restore | None:
        """Return the restore that still needs its jump, if there is one."""
        store = self._store
        restore = store.recoveries.last_restore
        if restore is None or restore.jumped_to:
            return None
        # A restored cluster may have run an older release first, which does not jump.
        # Suppose that A is then upgraded and leads, while B is not. If A jumped now, B
        # would ignore the entry, and the two would give the next write different
        # revisions. So a store that has already served never jumps.
        #
        # It has served if it has a new write, or if the member list has a log ID. Every
        # starting member proposes the ID of its log, and a leader of this release would
        # have put the jump before that.
        has_served = store.revision != restore.revision or any(
            member.member_attributes.log_id for member in self._cluster.members()
        )
        return None if has_served else restore
