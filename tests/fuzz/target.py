"""The fuzz target: raw calls to a server, and checks that failures change nothing."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import grpc
import msgspec
from google.protobuf.descriptor import Descriptor, MethodDescriptor
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import health_pb2
from revstore.proto import rpc_pb2 as rpc
from revstore.state.apply.requests import parse_txn
from tests.fuzz.wire import number_field
from tests.support.server import ServerProcess, start_server

CALL_S = 60.0
"""A call that takes this long has hung; nothing here is inherently slow."""

ELECTION_TIMEOUT_MS = 50_000
"""Long enough that no request times out on a slow machine."""

TTL_MIN_S = 10**6
"""Long enough that no lease expires between two state checks."""

CLEAN_EVERY = 60
"""Number of calls between cleanups."""

OPTIONS = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.max_metadata_size", 1024**2),
    ("grpc.use_local_subchannel_pool", 1),
)

KNOWN = {
    (int(error.code), error.message)
    for error in vars(errors).values()
    if isinstance(error, ApiError)
}
"""Every error in ``revstore.errors``; only these may use a forbidden code."""

FORBIDDEN_CODES = {
    grpc.StatusCode.UNKNOWN,
    grpc.StatusCode.INTERNAL,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.ABORTED,
}

MESSAGE_BYTES_MAX = 1_572_864 + 524_288
"""The transport's message size limit."""

MALFORMED = "revstore: malformed request: "
PREFIXES = ("etcdserver: ", "revstore: ", "grpc: ", "RangeStream ", "unknown service")


class Outcome(msgspec.Struct, frozen=True):
    """The status and response messages of a call."""

    code: grpc.StatusCode
    text: str
    messages: Sequence[bytes] = ()

    @property
    def ok(self) -> bool:
        """Whether it succeeded."""
        return self.code is grpc.StatusCode.OK


class PendingCall(msgspec.Struct, frozen=True):
    """A call in flight."""

    call: Any
    stream: bool


class Rpc(msgspec.Struct, frozen=True):
    """One method of the API."""

    path: str
    descriptor: Descriptor
    """The request's descriptor."""
    request: type[Message]
    response: type[Message]
    server_stream: bool

    def parses(self, raw: bytes) -> bool:
        """Return whether ``raw`` is a well-formed request for this method."""
        return parses(self.request, raw)


def parses(kind: type[Message], raw: bytes) -> bool:
    """Return whether ``raw`` parses as ``kind``, at any nesting depth."""
    try:
        (parse_txn if kind is rpc.TxnRequest else kind.FromString)(raw)
    except DecodeError:
        return False
    except ApiError:
        return True
    return True


def _is_shallow(method: Rpc, raw: bytes) -> bool:
    """Return whether protobuf can parse the request, and therefore its response."""
    try:
        method.request.FromString(raw)
    except DecodeError:
        return False
    return True


def _rpc(method: MethodDescriptor) -> Rpc:
    return Rpc(
        path="/" + "/".join(method.full_name.rsplit(".", 1)),
        descriptor=method.input_type,
        request=GetMessageClass(method.input_type),
        response=GetMessageClass(method.output_type),
        server_stream=method.server_streaming,
    )


def methods(*services: str) -> list[Rpc]:
    """Return the single-request methods of the given services (default: all)."""
    files = (rpc.DESCRIPTOR, health_pb2.DESCRIPTOR)
    return [
        _rpc(method)
        for file in files
        for service in file.services_by_name.values()
        if not services or service.name in services
        for method in service.methods
        if not method.client_streaming and method.full_name != HEALTH_WATCH
    ]


HEALTH_WATCH = "grpc.health.v1.Health.Watch"
"""Excluded because it never ends."""


class Target:
    """A channel to a server, with checks that apply to every response."""

    def __init__(self, server: ServerProcess, data_dir: Path) -> None:
        self.server = server
        self.data_dir = data_dir
        self.calls = 0
        self.failures = 0
        self.token = ""
        """The auth token for calls that read the state."""
        self._cached_facts: dict[str, bytes] | None = None
        """The result of ``facts``, valid until the next request."""
        self._connect()

    def _connect(self) -> None:
        self.channel = grpc.insecure_channel(self.server.address, options=OPTIONS)

    def close(self) -> None:
        """Close the connection."""
        self.channel.close()

    def start_call(self, path: str, raw: bytes, token: str = "") -> PendingCall:
        """Start a call; pass the result to ``wait``."""
        options: Any = {
            "timeout": CALL_S,
            "metadata": (("token", token),) if token else (),
            "wait_for_ready": True,
        }
        channel: Any = self.channel
        raw = bytes(raw)
        if path in SERVER_STREAMS:
            return PendingCall(channel.unary_stream(path)(raw, **options), stream=True)
        return PendingCall(
            channel.unary_unary(path).future(raw, **options), stream=False
        )

    def wait(self, pending: PendingCall) -> Outcome:
        """Wait for a call to finish."""
        messages = []
        call = pending.call
        try:
            if pending.stream:
                messages.extend(call)
            else:
                messages.append(call.result())
        except grpc.RpcError:
            return Outcome(call.code(), call.details() or "", messages)
        return Outcome(grpc.StatusCode.OK, "", messages)

    def call(self, path: str, raw: bytes, token: str = "") -> Outcome:
        """Make one call."""
        return self.wait(self.start_call(path, raw, token))

    def must_call(self, path: str, request: Message, kind: type[Any]) -> Any:
        """A call that must succeed. Raises: AssertionError."""
        self._cached_facts = None
        outcome = self.call(path, request.SerializeToString(), self.token)
        assert outcome.ok, (path, request, outcome)
        return kind.FromString(outcome.messages[0])

    def facts(self) -> dict[str, bytes]:
        """Return the state that a rejected request must not change."""
        calls = {
            path: self.start_call(path, request.SerializeToString(), self.token)
            for path, request in FACTS.items()
        }
        facts = {}
        for path, call in calls.items():
            outcome = self.wait(call)
            assert outcome.ok, (path, outcome)
            facts[path] = _comparable(path, outcome.messages[0])
        return facts

    def check(self, method: Rpc, raw: bytes, outcome: Outcome) -> None:
        """Assert that the outcome is a valid response or a meaningful error."""
        self.calls += 1
        self.failures += not outcome.ok
        context = (method.path, raw[:200], outcome)
        assert self.server.returncode is None, (
            context,
            self.server.run_log_text[-4000:],
        )
        if outcome.ok:
            for message in outcome.messages if _is_shallow(method, raw) else ():
                method.response.FromString(message)
            assert outcome.messages or method.server_stream, context
            assert method.parses(raw), context
            return
        known = (outcome.code.value[0], outcome.text) in KNOWN
        assert known or outcome.code not in FORBIDDEN_CODES, context
        assert known or outcome.text.startswith(PREFIXES), context
        if len(raw) > MESSAGE_BYTES_MAX:
            assert outcome.code is grpc.StatusCode.RESOURCE_EXHAUSTED, context
        else:
            assert method.parses(raw) != outcome.text.startswith(MALFORMED), context

    def fuzz(self, method: Rpc, raw: bytes, token: str = "") -> Outcome:
        """One request with all checks. Raises: AssertionError."""
        if method.path == GRANT and method.parses(raw):
            # For a duplicated field, the last value wins.
            ttl = rpc.LeaseGrantRequest.FromString(raw).TTL
            raw += number_field(1, max(ttl, TTL_MIN_S))
        before = self._cached_facts or self.facts()
        outcome = self.call(method.path, raw, token)
        self._cached_facts = None
        self.check(method, raw, outcome)
        if not outcome.ok:
            self._cached_facts = after = self.facts()
            assert before == after, (method.path, raw[:200], outcome, before, after)
        return outcome

    def clean(self) -> None:
        """Periodically clear alarms, leases and keys, to keep later calls varied."""
        if self.calls % CLEAN_EVERY:
            return
        self.disarm()
        response = self.must_call(
            LEASES, rpc.LeaseLeasesRequest(), rpc.LeaseLeasesResponse
        )
        for lease in response.leases:
            request = rpc.LeaseRevokeRequest(ID=lease.ID)
            self.must_call(REVOKE, request, rpc.LeaseRevokeResponse)
        everything = rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0")
        self.must_call(
            "/etcdserverpb.KV/DeleteRange", everything, rpc.DeleteRangeResponse
        )

    def disarm(self) -> None:
        """Clear all alarms."""
        response = self.must_call(ALARM, rpc.AlarmRequest(), rpc.AlarmResponse)
        for alarm in response.alarms:
            self.alarm(rpc.AlarmRequest.DEACTIVATE, alarm.alarm, alarm.memberID)

    def alarm(self, action: int, kind: int, member_id: int = 0) -> None:
        """Raise or clear an alarm."""
        request = rpc.AlarmRequest(memberID=member_id)
        request.action = action  # type: ignore[assignment]  # stubs want the enum's type
        request.alarm = kind  # type: ignore[assignment]  # stubs want the enum's type
        self.must_call(ALARM, request, rpc.AlarmResponse)

    def check_recovery(self) -> None:
        """Kill the server and assert that it restarts with the same state."""
        self.check_log()
        before = self.facts()
        self.restart()
        assert self.facts() == before
        self.check_log()

    def restart(self, *flags: str) -> None:
        """Kill the server and restart it with extra flags for this run only."""
        self.close()
        server, command = self.server, self.server.command
        server.command = [*command, *flags]
        server.restart(kill=True)
        server.command = command
        self._connect()

    def check_log(self) -> None:
        """Assert that the server is running and has logged no errors."""
        text = self.server.run_log_text
        assert self.server.returncode is None, text[-4000:]
        bad = [
            line
            for line in text.splitlines()
            if "Traceback" in line or '"level":"error"' in line
        ]
        assert not bad, bad[:5]

    def memory_bytes(self) -> int:
        """The server's anonymous memory."""
        status = Path(f"/proc/{self.server.pid}/status").read_text()
        line = next(line for line in status.splitlines() if line.startswith("RssAnon"))
        return int(line.split()[1]) * 1024


ALARM = "/etcdserverpb.Maintenance/Alarm"
LEASES = "/etcdserverpb.Lease/LeaseLeases"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
REVOKE = "/etcdserverpb.Lease/LeaseRevoke"
STATUS = "/etcdserverpb.Maintenance/Status"
HASH_KV = "/etcdserverpb.Maintenance/HashKV"

FACTS: dict[str, Message] = {
    HASH_KV: rpc.HashKVRequest(),
    LEASES: rpc.LeaseLeasesRequest(),
    ALARM: rpc.AlarmRequest(),
    STATUS: rpc.StatusRequest(),
    "/etcdserverpb.Cluster/MemberList": rpc.MemberListRequest(),
    "/etcdserverpb.Auth/AuthStatus": rpc.AuthStatusRequest(),
    "/etcdserverpb.Auth/UserList": rpc.AuthUserListRequest(),
    "/etcdserverpb.Auth/RoleList": rpc.AuthRoleListRequest(),
}


def _comparable(path: str, raw: bytes) -> bytes:
    """Strip the volatile fields from a response."""
    if path == STATUS:
        status = rpc.StatusResponse.FromString(raw)
        return status.downgradeInfo.SerializeToString()
    if path == LEASES:
        leases = rpc.LeaseLeasesResponse.FromString(raw)
        return repr(sorted(lease.ID for lease in leases.leases)).encode()
    if path == HASH_KV:
        response = rpc.HashKVResponse.FromString(raw)
        response.header.raft_term = 0
        return response.SerializeToString()
    kind: Any = RESPONSES[path]
    message = kind.FromString(raw)
    message.header.raft_term = 0
    return bytes(message.SerializeToString(deterministic=True))


RESPONSES = {method.path: method.response for method in methods()}
SERVER_STREAMS = {method.path for method in methods() if method.server_stream}


@contextmanager
def start_target(folder: Path, **flags: object) -> Iterator[Target]:
    """Start a fresh LMDB server and yield its target."""
    data_dir = folder / "data"
    options: dict[str, Any] = {
        "election_timeout": ELECTION_TIMEOUT_MS,
        "heartbeat_interval": 1000,
        "bcrypt_cost": 4,
        **flags,
    }
    with start_server("lmdb", data_dir, **options) as server:
        target = Target(server, data_dir)
        try:
            yield target
        finally:
            target.close()
