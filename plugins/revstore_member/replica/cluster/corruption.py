"""Detects corruption by comparing hashes across members, as etcd does.

Invariants:

1. Members are compared at the same revision, once each has caught up with the
   requester's applied index. Compaction changes the hash, so hashes with different
   compact revisions are never compared.
2. If a majority agrees (``blame``), the CORRUPT alarm is raised for the other members.
   Otherwise it is raised for the whole cluster.
3. The leader does a linearizable read first, to make sure that its own data is current.
4. Unresponsive members are skipped. Hashing never blocks the loop.
5. A member that cannot hash its data stops. If it responds with a storage error or an
   internal error instead, it counts as corrupt.
6. If a member has the compaction check turned off, it records the hashes of compactions
   only once a peer has asked for one, or might. The check skips a member that has none.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import closing
from functools import partial

import msgspec

from revstore import errors
from revstore.common import logs
from revstore.common.steps import Steps
from revstore.errors import ApiError, CorruptionError, StorageError
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.replica.cluster.blame import Blame, blame
from revstore_member.replica.components import Component
from revstore_member.replica.member_state import ApplyProgress, ConsensusView, Lifecycle
from revstore_member.replica.peers.calls import PeerCalls
from revstore_member.replica.serving.long_reads import LongReads
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.replica.serving.reads import Reads
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.mvcc.checks.hashing import HashResult
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import OnResponse, Tag

LOG = logs.get(__name__)

HASH_KV = "HashKV"
HASH_REQUESTS_MAX = 4
"""Limit on concurrent hash requests from peers."""
HASH_TIMEOUT_S = 3600.0
"""Hard limit on the wait for a peer's hash; ``collect_hashes`` usually ends sooner."""
NO_COMPACTION_HASH = ApiError(
    errors.Code.NOT_FOUND, "revstore: no compaction hash for that revision"
)


class HashRequest(msgspec.Struct, frozen=True, array_like=True):
    """Asks a peer to hash its data."""

    revision: int
    applied: int
    """Log index that must be applied before hashing (invariant 1)."""
    compaction: bool = False
    """If true, return the hash recorded by the compaction at this revision."""
    must_catch_up: bool = False
    """Also enforce ``applied`` over etcd's protocol, where that needs a leader."""


class HashReport(msgspec.Struct, frozen=True, array_like=True):
    """The hash of one member's data."""

    hash: int
    compact_revision: int
    revision: int
    """The member's current revision when hashing finished."""
    missing: bool = False
    """True if the member has caught up but still lacks the revision."""


encode_hash_request = encode_hash_report = msgspec.msgpack.Encoder().encode
decode_hash_request = msgspec.msgpack.Decoder(HashRequest).decode
decode_hash_report = msgspec.msgpack.Decoder(HashReport).decode


class ComparisonResult(msgspec.Struct, frozen=True):
    """The hashes collected in one check."""

    revision: int
    local_id: int
    local_report: HashReport
    other_reports: Mapping[int, HashReport]
    """Reports from the peers that responded, by member ID."""
    cluster_size: int
    voters: Collection[int]
    unreadable: frozenset[int] = frozenset()
    """Peers that failed to read their data (invariant 5)."""

    def hashes(self) -> dict[int, int | None]:
        """Return the comparable hashes by member; None if it lacks the revision."""
        hashes: dict[int, int | None] = {self.local_id: self.local_report.hash}
        for member, report in self.other_reports.items():
            if report.missing:
                hashes[member] = None
            elif report.compact_revision == self.local_report.compact_revision:
                hashes[member] = report.hash
        return hashes

    def blame(self) -> Blame:
        return blame(self.hashes(), self.voters)

    def corrupt_members(self) -> set[int]:
        """Return the members to raise the alarm for (invariants 2 and 5)."""
        return self.blame().alarm_members() | self.unreadable

    def blame_for(self, ahead: set[int]) -> set[int]:
        """Return the members to raise the alarm for if some are ahead of this one.

        This member may be the one that has lost revisions.
        """
        members = (self.local_id, *self.other_reports)
        is_ahead = {member: member in ahead for member in members}
        return blame(is_ahead, self.voters).alarm_members()

    def members_ahead(self, revision: int, compact_revision: int) -> set[int]:
        """Return the members whose revision or compact revision exceeds ours."""
        return {
            member
            for member, report in self.other_reports.items()
            if report.revision > revision or report.compact_revision > compact_revision
        }

    def compared(self) -> int:
        """Return the number of members whose hashes were comparable."""
        return len(self.hashes())

    def log_fields(self) -> dict[str, object]:
        """Summarize the result for logging."""
        return {
            "revision": self.revision,
            "compared": self.compared(),
            "members": self.cluster_size,
            "hashes": len(set(self.hashes().values())),
        }


OnCompared = Callable[[ComparisonResult | None], None]
"""Receives None if this member could not hash its own data."""


class Corruption(Component):
    """Runs corruption checks and serves hash requests from peers."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        member_id: int,
        shell: Shell,
        store: Store,
        cluster: ClusterState,
        alarms: Alarms,
        lifecycle: Lifecycle,
        view: ConsensusView,
        progress: ApplyProgress,
        calls: PeerCalls,
        proposer: Proposer,
        reads: Reads,
        long_reads: LongReads,
        fail: Callable[[Exception], None],
    ) -> None:
        self._settings = settings
        self._member_id = member_id
        self._shell = shell
        self._clock = shell.clock
        self._store = store
        self._cluster = cluster
        self._alarms = alarms
        self._lifecycle = lifecycle
        self._view = view
        self._progress = progress
        self._calls = calls
        self._proposer = proposer
        self._reads = reads
        self._long_reads = long_reads
        self._fail = fail
        self._active_requests = 0
        self._checking = False
        self._checked_compaction = 0
        self.hashing_s = 0.0
        """The total time spent on hashing."""
        now = shell.clock.now()
        self._check_at = now + settings.corrupt_check_s
        self._compaction_check_at = now + settings.compact_hash_check_s
        calls.serve(HASH_KV, self._serve_hash)

    def tick(self, now: float) -> None:
        """On the leader, start the next check that is due, unless one is running."""
        settings = self._settings
        if self._checking:
            return
        if settings.corrupt_check_s > 0 and now >= self._check_at:
            self._check_at = now + settings.corrupt_check_s
            check = self.check
        elif settings.compact_hash_check_s > 0 and now >= self._compaction_check_at:
            self._compaction_check_at = now + settings.compact_hash_check_s
            check = self._check_compaction
        else:
            return
        if self._view.is_leader and len(self._cluster.members()) > 1:
            self._checking = True
            self._reads.read(partial(self._after_read, check))

    def _after_read(self, action: Callable[[], None], error: ApiError | None) -> None:
        if error is None and self._view.is_leader:
            action()
        else:
            self._checking = False

    def check(self) -> None:
        """Compare all members at the leader's current revision."""
        store = self._store

        def on_compared(result: ComparisonResult | None) -> None:
            if result is None:
                self._checking = False
            else:
                self._reads.read(partial(self._after_read, partial(finish, result)))

        def finish(result: ComparisonResult) -> None:
            # After a second linearizable read, no member can be ahead of us.
            ahead = result.members_ahead(store.revision, store.compact_revision)
            self._checking = False
            corrupt = result.corrupt_members() | result.blame_for(ahead)
            self.raise_alarms(corrupt, result.log_fields())
            LOG.info("finished peer corruption check", **result.log_fields())

        self._compare(store.revision, on_compared)

    def _check_compaction(self) -> None:
        """Compare all members at the latest unchecked compaction."""

        def on_compared(result: ComparisonResult | None) -> None:
            self._checking = False
            if result is not None:
                if result.compared() == result.cluster_size:
                    self._checked_compaction = result.revision
                self.raise_alarms(result.corrupt_members(), result.log_fields())
                LOG.info("finished compaction hash check", **result.log_fields())

        for stored in self._store.compaction_hashes():
            if stored.hash_revision > self._checked_compaction:
                self._compare(stored.hash_revision, on_compared, compaction=True)
                return
        self._checking = False

    def raise_alarms(self, corrupt: set[int], fields: Mapping[str, object]) -> None:
        """As the leader, raise the CORRUPT alarm for members, and log ``fields``."""

        def done(outcome: ApplyResult | ApiError) -> None:
            if isinstance(outcome, ApiError):
                LOG.warn("failed to raise the CORRUPT alarm", error=outcome.message)

        already_raised = {row.memberID for row in self._alarms.members(rpc_pb2.CORRUPT)}
        for member in sorted(corrupt - already_raised):
            LOG.error("found hash mismatch", corrupt=f"{member:x}", **fields)
            alarm = rpc_pb2.AlarmRequest(
                action="ACTIVATE", memberID=member, alarm="CORRUPT"
            )
            self._proposer.propose_as_leader(Tag.ALARM, alarm, done)

    def check_at_start(self, done: Callable[[str], None]) -> None:
        """Compare this member with its peers before it serves requests.

        ``done`` receives the reason the member must not start, or an empty string.
        """

        def on_compared(result: ComparisonResult | None) -> None:
            if result is None:
                done("")
                return
            if result.local_id not in result.blame().members:
                LOG.info("initial corruption checking passed", **result.log_fields())
                done("")
                return
            hashes = result.hashes()
            others = [
                peer for peer in hashes if hashes[peer] != result.local_report.hash
            ]
            peers = ", ".join(sorted(f"{peer:x}" for peer in others))
            done(
                f"this member's data differs at revision {result.revision} from "
                f"members {peers}; remove this member from the cluster, remove its "
                "data directory and add it again"
            )

        self._compare(self._store.revision, on_compared)

    def _compare(
        self, revision: int, done: OnCompared, *, compaction: bool = False
    ) -> None:
        request = HashRequest(revision, self._progress.applied, compaction)
        self.collect_hashes(
            request, [member.ID for member in self._cluster.members()], done
        )

    def collect_hashes(
        self, request: HashRequest, members: Collection[int], done: OnCompared
    ) -> None:
        """Hash the data here and on the given members."""
        started_at, local_id = self._clock.now(), self._member_id
        listed = self._cluster.members()
        cluster_size = len(listed)
        voters = {each.ID for each in listed if not each.raft_attributes.is_learner}
        waiting = {local_id, *members}
        reports: dict[int, HashReport] = {}
        unreadable: set[int] = set()

        def on_finished(member: int) -> None:
            waiting.remove(member)
            if not waiting and not self._lifecycle.stopped:
                result = ComparisonResult(
                    request.revision,
                    local_id,
                    reports.pop(local_id),
                    reports,
                    cluster_size,
                    voters,
                    frozenset(unreadable),
                )
                done(result)

        def on_response(peer: int, response: bytes | ApiError) -> None:
            try:
                if isinstance(response, ApiError):
                    if _is_read_failure(response):
                        unreadable.add(peer)
                    raise response.fresh()
                reports[peer] = decode_hash_report(response)
            except (ApiError, msgspec.MsgspecError) as exc:
                LOG.warn("failed to get peer hash", member=f"{peer:x}", error=f"{exc}")
            on_finished(peer)

        def on_local_report(report: HashReport | ApiError) -> None:
            if isinstance(report, ApiError):
                if not self._lifecycle.stopped:
                    LOG.warn("skipped corruption check", error=report.message)
                    done(None)
                return
            reports[local_id] = report
            # Give peers twice as long as we took, but no less than the request timeout.
            elapsed_s = self._clock.now() - started_at
            timeout_s = max(self._settings.request_timeout_s, 2 * elapsed_s)
            self._shell.schedule(time_out, timeout_s - elapsed_s)
            on_finished(local_id)

        def time_out() -> None:
            for call_id in call_ids:
                self._calls.complete(call_id, errors.TIMEOUT)

        body, call = encode_hash_request(request), self._calls.call
        call_ids = [
            call(peer, HASH_KV, body, HASH_TIMEOUT_S, partial(on_response, peer))
            for peer in members
            if peer != local_id
        ]
        self._hash(request, on_local_report)

    def _serve_hash(self, sender: int, body: bytes, respond: OnResponse) -> None:
        try:
            request = decode_hash_request(body)
        except msgspec.MsgspecError as exc:
            respond(errors.bad_request(f"{exc}"))
            return
        if self._active_requests >= HASH_REQUESTS_MAX:
            respond(errors.TOO_MANY_REQUESTS)
            return
        self._active_requests += 1
        if request.compaction:
            self._store.request_compaction_hashes()

        def on_applied(error: ApiError | None) -> None:
            if error is None:
                self._hash(request, finish)
            else:
                finish(error)

        def finish(report: HashReport | ApiError) -> None:
            self._active_requests -= 1
            respond(
                report if isinstance(report, ApiError) else encode_hash_report(report)
            )

        deadline = self._clock.now() + self._settings.request_timeout_s
        self._reads.wait_until(request.applied, deadline, on_applied)

    def _hash(
        self, request: HashRequest, done: Callable[[HashReport | ApiError], None]
    ) -> None:
        store = self._store

        def on_hash(result: HashResult | ApiError) -> None:
            if self._lifecycle.stopped:
                done(errors.STOPPED)
            elif isinstance(result, ApiError):
                done(result)
            else:
                done(HashReport(result.hash, result.compact_revision, store.revision))

        if store.revision < request.revision:
            done(HashReport(0, store.compact_revision, store.revision, missing=True))
        elif request.compaction:
            hashes = {item.hash_revision: item for item in store.compaction_hashes()}
            on_hash(hashes.get(request.revision, NO_COMPACTION_HASH))
        else:
            steps = self._timed(self._hash_or_stop(request.revision))
            self._long_reads.run(steps, on_hash, lambda: self._lifecycle.stopped)

    def _timed(self, steps: Steps[HashResult]) -> Steps[HashResult]:
        now = self._clock.now
        with closing(steps):
            while True:
                started_at = now()
                try:
                    job = next(steps)
                except StopIteration as end:
                    result: HashResult = end.value
                    return result
                finally:
                    self.hashing_s += now() - started_at
                yield job
                if job is not None:
                    self.hashing_s += job.seconds

    def _hash_or_stop(self, revision: int) -> Steps[HashResult]:
        """Hash the data, or stop the member (invariant 5). Raises: ApiError."""
        try:
            return (yield from self._store.hash_kv_steps(revision))
        except ApiError:
            raise
        except (StorageError, MemoryError) as exc:
            self._fail(exc)
        except Exception as exc:
            self._fail(CorruptionError(f"the data cannot be hashed: {exc!r}"))
        raise errors.STOPPED.fresh()


def _is_read_failure(error: ApiError) -> bool:
    prefix = errors.storage_failure(StorageError()).message
    return error.code == errors.Code.INTERNAL or error.message.startswith(prefix)
