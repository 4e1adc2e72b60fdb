"""A fake member that applies proposals immediately, with no log or consensus.

The store, leases, auth, alarms and membership are real.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from math import inf
from random import Random
from types import SimpleNamespace
from typing import Any, NamedTuple, TypeVar, cast

from google.protobuf.message import Message

from revstore import errors
from revstore.common.closing import Closing
from revstore.errors import ApiError
from revstore.interfaces.consensus import Role
from revstore.proto import rpc_pb2
from revstore.proto.auth_pb2 import Permission
from revstore.types import ApplyResult
from revstore_features.activity.monitor import Activity
from revstore_member.api.inprocess import DirectCall, DirectStream, invoke, open_stream
from revstore_member.api.messages import message_types
from revstore_member.api.service import Services, build_table
from revstore_member.replica.components import Components, Events
from revstore_member.replica.mode import server_mode
from revstore_member.replica.replica import Replica
from revstore_member.replica.scheduler import Scheduler
from revstore_member.replica.serving.headers import Headers
from revstore_member.replica.serving.leases import Leases
from revstore_member.replica.serving.long_reads import LongReads
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.replica.serving.reads import Reads
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.apply.dispatch import StateMachine
from revstore_member.state.apply.requests import PARSERS
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.auth.store import AuthStore
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import KEYSPACES
from revstore_member.state.observers import Observers
from revstore_member.state.requests import (
    GroupReplies,
    MemberChange,
    MemberChangeKind,
    OnApplied,
    OnFinished,
    OnResponse,
    OnSnapshot,
    ReplicaStatus,
)
from revstore_member.state.watch.hub import WatchHub
from revstore_memory.backend import MemoryBackend
from tests.support.clock import ManualClock

CLUSTER, MEMBER, TERM = 0xC1, 0xA1, 2

M = TypeVar("M", bound=Message)


class Proposal(NamedTuple):
    tag: int
    payload: bytes
    info: AuthInfo | None


class FakeMember(Closing):
    """Stands in for a ``Replica``."""

    def __init__(self) -> None:
        self.backend = MemoryBackend(KEYSPACES)
        self.store = Store(self.backend)
        self.clock = ManualClock()
        random = Random(1)
        self.hub = WatchHub(self.store, self.clock, random=random)
        self.lessor = Lessor(self.store, self.clock, random=random)
        self.lessor.promote(0)
        self.auth = AuthStore(
            self.store, clock=self.clock, random=random, bcrypt_cost=4
        )
        self.alarms = Alarms(self.store)
        self.cluster = ClusterState(self.store)
        self.machine = StateMachine(
            self.store, self.lessor, self.auth, self.alarms, self.cluster
        )
        self.headers = Headers(CLUSTER, MEMBER)
        self.headers.set_term(TERM)
        self.name = "a"
        self.mode = server_mode(may_poll=False)
        self.settings = SimpleNamespace(
            slow_request_s=inf,
            slow_apply_s=inf,
            election_timeout_s=1.0,
        )
        self.shell = self
        self.lifecycle = self.view = self.member_summary = self
        self.wall_now = self.clock.now
        self.member_id = MEMBER
        self.cluster_id = CLUSTER
        self.max_txn_ops = 128
        self.max_request_bytes = 1_572_864
        self.quota_bytes = 0
        self.when_full = self.policies = None
        self.reserve = SimpleNamespace(is_below_data=False)
        self.is_leader = True
        self.leader = MEMBER
        self.is_learner = False
        self.data_mismatch = ""
        self.events = Events()
        self.leadership = SimpleNamespace(leader_found=Observers())
        self.components = Components()
        self.client_watches = {}
        self.role = Role.LEADER
        self.term = TERM
        self.applied = 0
        self.stopped = False
        self.multi_member = False
        self.links = None
        self.cluster_version = "3.6.0"
        self.strict_reconfig_check = True
        self.downgrade_target = ""
        self.member_list = [
            rpc_pb2.Member(
                ID=MEMBER,
                name="a",
                peerURLs=["http://127.0.0.1:2380"],
                clientURLs=["http://127.0.0.1:2379"],
            )
        ]
        self.waiting: deque[Callable[[], None]] = deque()
        self.held_reads: list[OnFinished] | None = None
        """Pending reads; set to a list to hold reads back."""
        self.read_error: ApiError | None = None
        self.to_leader: Callable[[str, bytes, OnResponse], None] | None = None
        """Forwards a request to the leader; None if the leader is unreachable."""
        self.proposals: list[Proposal] = []
        self.before_propose: Callable[[], None] | None = None
        """A hook that applies other entries just before the next proposal."""
        self.changes: list[MemberChange] = []
        self.transfers: list[int] = []
        self.index = 0
        self.scheduler = Scheduler(self)
        self.long_reads = LongReads(self.scheduler)
        self.replica = cast(Replica, self)
        self.leases = Leases(
            shell=self,
            store=self.store,
            lessor=self.lessor,
            events=self.events,
            lifecycle=self.lifecycle,
            view=self.view,
            data_mismatch=lambda: self.data_mismatch,
            proposer=cast(Proposer, self),
            reads=cast(Reads, self),
            long_reads=self.long_reads,
        )
        self.activity = Activity(self.replica)
        self.components.append(self.activity)
        self.services: Services = build_table(self.replica)

    # The Replica interface.

    def propose(
        self,
        tag: int,
        payload: bytes,
        request: Message,
        done: OnApplied,
        info: Any = None,
    ) -> None:
        if self.before_propose is not None:
            before, self.before_propose = self.before_propose, None
            before()
        identity = None if info is None else AuthInfo(info.username, info.revision)
        self.proposals.append(Proposal(tag, payload, identity))
        assert PARSERS[tag](payload) == request
        done(self.apply(tag, request, identity))

    def propose_as_leader(self, tag: int, request: Message, done: OnApplied) -> None:
        self.propose(tag, request.SerializeToString(), request, done)

    def propose_group(
        self, tag: int, payloads: Any, requests: Any, replies: GroupReplies, info: Any
    ) -> bool:
        results: list[Any] = []
        for payload, request in zip(payloads, requests, strict=True):
            self.propose(tag, payload, request, results.append, info)
        replies.finish(results)
        return True

    def read(self, done: OnFinished) -> None:
        if self.held_reads is None:
            done(self.read_error)
        else:
            self.held_reads.append(done)

    def can_serve_now(self) -> bool:
        return self.held_reads is None and self.read_error is None

    def release_reads(self) -> None:
        held, self.held_reads = self.held_reads or [], None
        for done in held:
            done(None)

    def header(self, revision: int = 0) -> bytes:
        return self.headers.with_revision(revision or self.store.revision)

    def responses(self, results: list[ApplyResult]) -> list[bytes]:
        return self.headers.responses(results, self.store.revision)

    def watch_header(self, revision: int) -> bytes:
        return self.headers.for_watch(revision)

    def header_no_revision(self) -> bytes:
        return self.headers.without_revision()

    def authenticate(self, metadata: Mapping[str, str]) -> AuthInfo | None:
        return self.auth.authenticate(metadata)

    def has_space(self, cost: int) -> bool:
        return self.quota_bytes <= 0 or cost <= self.quota_bytes

    def reject_over_quota(self, done: Callable[[ApiError], None]) -> None:
        done(errors.NO_SPACE)

    def status(self) -> ReplicaStatus:
        return ReplicaStatus(
            version="3.6.14",
            db_size=self.store.size_bytes,
            db_size_in_use=self.store.size_in_use_bytes,
            leader=self.leader,
            raft_index=self.index,
            raft_term=TERM,
            raft_applied_index=self.index,
            is_learner=self.is_learner,
            storage_version="3.6.0",
            quota=self.quota_bytes,
            downgrade_target=self.downgrade_target,
        )

    def members(self) -> Sequence[rpc_pb2.Member]:
        return self.member_list

    def forward_to_leader(self, name: str, message: bytes, done: OnResponse) -> None:
        if self.to_leader is None:
            done(errors.NO_LEADER)
        else:
            self.to_leader(name, message, done)

    def change_members(self, change: MemberChange, done: OnFinished) -> None:
        self.changes.append(change)
        if change.kind is MemberChangeKind.ADD:
            new = rpc_pb2.Member(
                ID=0xB1, peerURLs=change.peer_urls, isLearner=change.is_learner
            )
            self.member_list.append(new)
        done(None)

    def transfer_leader(self, target: int, done: OnFinished) -> None:
        self.transfers.append(target)
        done(None)

    def defragment(self, done: OnFinished) -> None:
        self.schedule(lambda: done(None))

    def reclaim_space(self, done: OnFinished) -> None:
        self.store.flushes.flush()
        done(None)

    def open_snapshot(self, done: OnSnapshot) -> None:
        self.store.flushes.flush()
        done(self.backend.snapshot())

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        self.waiting.append(work)

    def run_in_thread(
        self, work: Callable[[], Any], done: Callable[[Any], None]
    ) -> None:
        try:
            result = work()
        except Exception as error:
            result = error
        self.schedule(lambda: done(result))

    run_in_reader = run_in_thread
    stall = ""

    def is_changing_leader(self) -> bool:
        return False

    # Test helpers.

    def turn(self) -> bool:
        """Run the next scheduled callback; return False if there is none."""
        if not self.waiting:
            return False
        self.store.compaction_step()  # A real member does this in the background.
        self.waiting.popleft()()
        return True

    def run(self) -> int:
        """Run all scheduled callbacks and return how many there were."""
        count = 0
        while self.turn():
            count += 1
            assert count < 100_000, "scheduled work never finishes"
        return count

    def begin(
        self, path: str, request: Message | bytes, metadata: Mapping[str, str] = {}
    ) -> DirectCall:
        """Start a unary call without running any scheduled work."""
        message = request if isinstance(request, bytes) else request.SerializeToString()
        return invoke(self.services, f"/etcdserverpb.{path}", message, metadata)

    def call(
        self,
        path: str,
        request: Message | bytes,
        response: type[M],
        metadata: Mapping[str, str] = {},
    ) -> M:
        """Run a unary call to completion, raising ``ApiError`` if it fails."""
        call = self.begin(path, request, metadata)
        self.run()
        return response.FromString(call.result())

    def error(
        self, path: str, request: Message | bytes, metadata: Mapping[str, str] = {}
    ) -> ApiError:
        """Return the error from a unary call."""
        call = self.begin(path, request, metadata)
        self.run()
        assert isinstance(call.outcome, ApiError), f"{path} returned {call.outcome!r}"
        return call.outcome

    def rpc(self, path: str, metadata: Mapping[str, str] = {}, /, **fields: Any) -> Any:
        """Like ``call``, but infer the message types from the path."""
        request, response = message_types(f"/etcdserverpb.{path}")
        return self.call(path, request(**fields), response, metadata)

    def rpc_error(
        self, path: str, metadata: Mapping[str, str] = {}, /, **fields: Any
    ) -> ApiError:
        request, _ = message_types(f"/etcdserverpb.{path}")
        return self.error(path, request(**fields), metadata)

    def stream(
        self,
        path: str,
        request: Message,
        metadata: Mapping[str, str] = {},
        capacity: int = 64,
    ) -> DirectStream:
        """Open a stream and send its first request."""
        path = path if path.startswith("/") else f"/etcdserverpb.{path}"
        stream = open_stream(self.services, path, metadata, capacity)
        stream.push(request.SerializeToString())
        return stream

    def drain(self, stream: DirectStream, response: type[M]) -> list[M]:
        """Read a stream to its end and assert that it succeeded."""
        messages = []
        while not stream.closed or stream.queue:
            self.run()
            messages += stream.take_all()
        assert stream.error is None
        return [response.FromString(message) for message in messages]

    def apply(
        self, tag: int, request: Message, info: AuthInfo | None
    ) -> ApplyResult | ApiError:
        result = self.machine.apply(tag, request, info)
        self.index += 1
        self.store.set_applied(self.index, TERM)
        self.hub.notify(self.store.drain_events())
        return result

    def try_call(
        self, path: str, request: Message, token: str | None = None
    ) -> ApiError | None:
        """Make a call as a user; return the error, or None on success."""
        call = self.begin(path, request, {} if token is None else {"token": token})
        self.run()
        return call.outcome if isinstance(call.outcome, ApiError) else None

    def must_call(self, path: str, request: Message, token: str | None = None) -> None:
        """Make a call as a user and assert that it succeeds."""
        assert self.try_call(path, request, token) is None

    def add_user(
        self, name: str, password: str, *roles: str, token: str | None = None
    ) -> None:
        request = rpc_pb2.AuthUserAddRequest(name=name, password=password)
        self.must_call("Auth/UserAdd", request, token)
        for role in roles:
            grant = rpc_pb2.AuthUserGrantRoleRequest(user=name, role=role)
            self.must_call("Auth/UserGrantRole", grant, token)

    def add_role(
        self,
        name: str,
        *rules: tuple[Permission.Type, bytes, bytes],
        token: str | None = None,
    ) -> None:
        """Add a role with permissions given as (type, key, end) tuples."""
        self.must_call("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name=name), token)
        for kind, key, end in rules:
            perm = Permission(permType=kind, key=key, range_end=end)
            grant = rpc_pb2.AuthRoleGrantPermissionRequest(name=name, perm=perm)
            self.must_call("Auth/RoleGrantPermission", grant, token)

    def enable_auth(self) -> str:
        """Add root with password ``rp``, enable auth and return root's token."""
        self.add_user("root", "rp", "root")
        self.must_call("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())
        return self.log_in("root", "rp")

    def log_in(self, name: str, password: str) -> str:
        """Authenticate and return the token."""
        return str(self.rpc("Auth/Authenticate", name=name, password=password).token)

    def info(self, name: str) -> AuthInfo:
        """Return a user's identity at the current auth revision."""
        return AuthInfo(name, self.auth.revision)

    def put(self, key: bytes, value: bytes = b"", lease: int = 0) -> int:
        """Put a key and return the revision."""
        request = rpc_pb2.PutRequest(key=key, value=value, lease=lease)
        return self.call("KV/Put", request, rpc_pb2.PutResponse).header.revision

    def close(self) -> None:
        self.store.close()
        self.backend.close()
