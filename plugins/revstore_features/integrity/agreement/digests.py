"""Takes digests of this member's state, and serves them to its peers.

A *digest* is a set of checksums of the state at one log index, with one number for each
``Aspect``. Members that have applied the same entries must have equal digests, which
``check`` verifies. Unlike HashKV, a digest needs no scan: the store keeps running sums
of its rows' checksums.

A digest can only be taken while its index is the applied one. Idle members are all at
the same index. Busy ones are not, so each takes a digest whenever it applies a *marker*
entry. A marker is a request to list the alarms. It changes nothing, so it is harmless
on a member that does not know markers, such as one that runs etcd.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from functools import partial

import msgspec

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore_member.replica.peers.calls import DIGEST, DIGEST_TIMEOUT_S
from revstore_member.replica.replica import Replica
from revstore_member.state.auth.sums import AuthSummer, AuthSums
from revstore_member.state.mvcc.checks.checked_view import checked_view
from revstore_member.state.mvcc.checks.key_sums import KeySums
from revstore_member.state.requests import OnResponse

FLUSH_WAIT_S = 3.0
"""How long a digest waits for a regular flush, which is cheaper than an extra one."""
MARKER = rpc_pb2.AlarmRequest(action="GET", memberID=int.from_bytes(b"digest", "big"))
"""The request in a marker. The made-up member ID distinguishes it from a client's."""
MARKED_MAX = 64
"""Number of markers whose digests are kept for lagging peers."""
UNFINISHED_MAX = 16
"""Limit on digests in progress, since a replayed log can hold many markers."""


class Aspect(StrEnum):
    """The names of a digest's numbers.

    Members compare the numbers that have the same name. So a release that computes one
    differently must rename it, or its data would seem to differ during an upgrade.
    """

    REVISION = "revision"
    COMPACTION = "compaction"
    KEYS = "keys"
    HISTORY = "history"
    LEASES = "leases"
    AUTH_ENABLED = "auth-enabled"
    AUTH_REVISION = "auth-revision"
    USERS = "users"
    PASSWORDS = "passwords"
    ROLES = "roles"


HARMLESS_ASPECTS = frozenset({Aspect.PASSWORDS})
"""Differences in these are only reported. In old versions of etcd, each member salted a
password itself, so migrated members can have different hashes of the same one.
"""

Digest = dict[str, int]
"""A number for each known aspect; empty if the member has no digest for the index."""
OnDigest = Callable[[Digest], None]

encode_digest = encode_index = msgspec.json.encode
decode_digest = msgspec.json.Decoder(Digest).decode
_decode_index = msgspec.json.Decoder(int).decode


class _FutureDigest:
    """A digest that may still be in progress."""

    def __init__(self) -> None:
        self._digest: Digest | None = None
        self._waiting: list[OnDigest] = []

    def when_ready(self, done: OnDigest) -> None:
        if self._digest is None:
            self._waiting.append(done)
        else:
            done(self._digest)

    def resolve(self, digest: Digest) -> None:
        self._digest = digest
        while self._waiting:
            self._waiting.pop()(digest)


class Digests:
    """Takes a member's digests, and serves them to its peers."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._reads = replica.reads
        self._applier = replica.applier
        self._flusher = replica.flusher
        self._auth = AuthSummer()
        self._marked: dict[int, _FutureDigest] = {}
        """The digests at the recent markers, by index."""
        self._unfinished = 0
        self.marker_index = 0
        """The index of the last applied marker, or 0. ``check`` compares there next."""
        replica.events.alarm_applied.add(self._on_alarm)
        replica.calls.serve(DIGEST, self._serve)

    def get(self, index: int, done: OnDigest) -> None:
        """Call ``done`` with the digest at an applied index, or with an empty one.

        Raises: StorageError.
        """
        replica = self._replica
        # While a large entry or a snapshot is half applied, the state is at no index.
        is_between_entries = not replica.installing and not self._applier.is_mid_entry
        if index in self._marked:
            self._marked[index].when_ready(done)
        elif index == replica.applied and is_between_entries:
            self._take(done)
        else:
            done({})

    def _on_alarm(self, request: rpc_pb2.AlarmRequest) -> None:
        """Take a digest if the applied alarm request is a marker."""
        if request != MARKER or self._replica.is_only_member:
            return
        self.marker_index = self._replica.applied
        future = self._marked[self.marker_index] = _FutureDigest()
        if len(self._marked) > MARKED_MAX:
            del self._marked[min(self._marked)]
        self._take(future.resolve)

    def _serve(self, sender: int, body: bytes, respond: OnResponse) -> None:
        """Respond to a peer, once this member has applied the requested index."""
        try:
            index = _decode_index(body)
        except msgspec.MsgspecError as exc:
            respond(errors.bad_request(f"{exc}"))
            return

        def on_applied(error: ApiError | None) -> None:
            if error is None:
                self.get(index, lambda digest: respond(encode_digest(digest)))
            else:
                respond(error)

        deadline = self._replica.clock.now() + DIGEST_TIMEOUT_S
        self._reads.wait_until(index, deadline, on_applied)

    def _take(self, done: OnDigest) -> None:
        """Capture the current state now, and finish its digest in the background.

        Later entries do not wait for that.
        """
        replica = self._replica
        store = replica.store
        if self._unfinished >= UNFINISHED_MAX:
            done({})
            return
        self._unfinished += 1
        digest: Digest = {
            Aspect.REVISION: store.revision,
            # Both -1 and 0 mean that nothing has been compacted.
            Aspect.COMPACTION: max(store.compact_revision, 0),
            Aspect.LEASES: replica.lessor.checksum,
            Aspect.AUTH_ENABLED: int(replica.auth.enabled),
            Aspect.AUTH_REVISION: replica.auth.revision,
        }
        # There may be many users, so they are summed in steps, after the keys.
        auth_steps = self._auth.begin(replica.auth.state)

        def on_keys(sums: KeySums) -> None:
            if sums.live is not None:
                digest[Aspect.KEYS] = sums.live
            if sums.history is not None:
                digest[Aspect.HISTORY] = sums.history
            replica.long_reads.run(auth_steps, on_auth, lambda: replica.stopped)

        def on_auth(sums: AuthSums | ApiError) -> None:
            if isinstance(sums, AuthSums):
                digest[Aspect.USERS] = sums.users
                digest[Aspect.PASSWORDS] = sums.passwords
                digest[Aspect.ROLES] = sums.roles
            self._unfinished -= 1
            done(digest)

        self._sum_keys(on_keys)

    def _sum_keys(self, done: Callable[[KeySums], None]) -> None:
        """Sum the keys at the current revision.

        ``done`` is always called later, because the applier may be in mid-batch now.
        """
        store = self._replica.store
        schedule = self._replica.shell.schedule
        sums = KeySums(store.revision, store.compact_revision)
        if store.layers.base == store.revision:
            # ``base`` is the backend's revision. So everything is flushed, and the
            # backend's running sums are those of this revision.
            sums.read(checked_view(store.layers.snapshot))
            schedule(partial(done, sums))
            return
        # Some changes are only in memory, and the running sums cover only the backend.
        # So let the flush of these changes fill in ``sums``. If that flush also writes
        # later revisions, ``KeySums.read`` subtracts their effect.
        store.layers.active.key_sums.append(sums)
        store.layers.active.dirty = True  # Otherwise, the flush might be skipped.

        def collect() -> None:
            if sums.is_read:
                done(sums)
            else:
                # No regular flush has come, so ask for one. If a snapshot replaces the
                # store first, the sums stay unknown, and the digest omits them.
                self._flusher.when_flushed(lambda error: done(sums))

        schedule(collect, min(FLUSH_WAIT_S, self._replica.settings.digest_check_s))
