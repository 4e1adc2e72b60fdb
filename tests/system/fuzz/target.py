"""The fuzz target: makes raw calls and checks that failed calls change nothing."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from queue import SimpleQueue
from typing import Any, NamedTuple

import grpc
import msgspec
from google.protobuf.message import DecodeError, Message

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import health_pb2
from revstore.proto import rpc_pb2 as rpc
from revstore_member.api.messages import message_types
from revstore_member.state.apply.requests import parse_txn
from tests.support.requests.malformed import nested_txn, number_field
from tests.support.server import ServerProcess, start_server

CALL_TIMEOUT_S = 60.0
"""A call that takes this long has hung; nothing here is inherently slow."""

ELECTION_TIMEOUT_MS = 50_000
"""Long enough that no request times out on a slow machine."""

TTL_MIN_S = 10**6
"""Long enough that no lease expires between two state checks."""

CLEANUP_INTERVAL = 60
"""Number of calls between cleanups."""

OPTIONS = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.max_metadata_size", 1024**2),
    ("grpc.use_local_subchannel_pool", 1),
)

KNOWN_ERRORS = {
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
        return self.code is grpc.StatusCode.OK


class Rpc(NamedTuple):
    path: str
    request: Any
    response: Any
    server_stream: bool


def methods(*services: str) -> list[Rpc]:
    """Return the single-request methods in the given services (default: all)."""
    return [
        Rpc(path, *message_types(path), method.server_streaming)
        for file in (rpc.DESCRIPTOR, health_pb2.DESCRIPTOR)
        for service in file.services_by_name.values()
        if not services or service.name in services
        for method in service.methods
        # Health.Watch never finishes.
        if not method.client_streaming and method.name != "Watch"
        for path in [f"/{service.full_name}/{method.name}"]
    ]


METHODS = {method.path.rpartition("/")[2]: method for method in methods()}


def parses(kind: type[Message], raw: bytes, deep: bool = True) -> bool:
    """Return True if ``raw`` is well formed. ``deep`` lifts protobuf's depth limit."""
    try:
        (parse_txn if deep and kind is rpc.TxnRequest else kind.FromString)(raw)
    except DecodeError:
        return False
    except ApiError:
        pass
    return True


class Target:
    """A channel to a server, with checks that apply to every response."""

    def __init__(self, server: ServerProcess) -> None:
        self.server = server
        self.calls = 0
        self.failures = 0
        self.token = ""
        """The auth token for calls that read the state."""
        self._cached_state: dict[str, Any] | None = None
        """The result of ``state``, valid until the next request."""
        self._connect()

    def _connect(self) -> None:
        self.channel = grpc.insecure_channel(self.server.address, options=OPTIONS)

    def close(self) -> None:
        self.channel.close()

    def start_call(self, method: Rpc, raw: bytes, token: str = "") -> Any:
        """Start a call; pass the result to ``wait``."""
        start: Any = self.channel.unary_unary(method.path).future
        if method.server_stream:
            start = self.channel.unary_stream(method.path)
        metadata = [("token", token)] if token else []
        call = start(
            raw, timeout=CALL_TIMEOUT_S, metadata=metadata, wait_for_ready=True
        )
        return call, method.server_stream

    def wait(self, pending: Any) -> Outcome:
        call, streaming = pending
        try:
            messages = list(call) if streaming else [call.result()]
        except grpc.RpcError:
            return Outcome(call.code(), call.details() or "")
        return Outcome(grpc.StatusCode.OK, "", messages)

    def call(self, method: Rpc, raw: bytes, token: str = "") -> Outcome:
        return self.wait(self.start_call(method, raw, token))

    def try_call(self, name: str, /, **fields: Any) -> Outcome:
        self._cached_state = None
        raw = METHODS[name].request(**fields).SerializeToString()
        return self.call(METHODS[name], raw, self.token)

    def must_call(self, name: str, /, **fields: Any) -> Any:
        outcome = self.try_call(name, **fields)
        assert outcome.ok, (name, fields, outcome)
        return METHODS[name].response.FromString(outcome.messages[0])

    @contextmanager
    def stream(
        self,
        path: str,
        *requests: bytes | None,
        timeout_s: float | None = CALL_TIMEOUT_S,
        channel: grpc.Channel | None = None,
    ) -> Iterator[Any]:
        """Open a bidirectional stream and send the requests; None half-closes it."""
        queue: SimpleQueue[bytes | None] = SimpleQueue()
        for request in requests:
            queue.put(request)
        start: Any = (channel or self.channel).stream_stream(path)
        call = start(iter(queue.get, None), timeout=timeout_s, wait_for_ready=True)
        try:
            yield call
        finally:
            queue.put(None)
            call.cancel()

    def state(self) -> dict[str, Any]:
        """Return the state that a rejected request must not change."""
        names = ["HashKV", "LeaseLeases", "Alarm", "Status", "MemberList"]
        names += ["AuthStatus", "UserList", "RoleList"]
        calls = [self.start_call(METHODS[name], b"", self.token) for name in names]
        state = {}
        for name, outcome in zip(names, map(self.wait, calls), strict=True):
            assert outcome.ok, (name, outcome)
            state[name] = METHODS[name].response.FromString(outcome.messages[0])
            state[name].header.raft_term = 0
        # Strip the volatile parts.
        state["Status"] = state["Status"].downgradeInfo
        state["LeaseLeases"] = sorted(lease.ID for lease in state["LeaseLeases"].leases)
        return state

    def check(self, method: Rpc, raw: bytes, outcome: Outcome) -> None:
        """Assert that the outcome is a valid response or a meaningful error."""
        self.calls += 1
        self.failures += not outcome.ok
        context = (method.path, raw[:200], outcome)
        if self.server.returncode is not None:
            raise AssertionError(context, self.server.run_log_text[-4000:])
        well_formed = parses(method.request, raw)
        if outcome.ok:
            # A response nests deeper than its request, and protobuf limits the depth.
            deeper = nested_txn(1, raw, 2) if method.request is rpc.TxnRequest else raw
            if parses(method.request, deeper, deep=False):
                for message in outcome.messages:
                    method.response.FromString(message)
            assert outcome.messages or method.server_stream, context
            assert well_formed, context
            return
        known = (outcome.code.value[0], outcome.text) in KNOWN_ERRORS
        assert known or outcome.code not in FORBIDDEN_CODES, context
        assert known or outcome.text.startswith(PREFIXES), context
        if len(raw) > MESSAGE_BYTES_MAX:
            assert outcome.code is grpc.StatusCode.RESOURCE_EXHAUSTED, context
        else:
            assert well_formed != outcome.text.startswith(MALFORMED), context

    def fuzz(self, method: Rpc, raw: bytes, token: str = "") -> Outcome:
        """Send one request and run every check on the outcome."""
        if method == METHODS["LeaseGrant"] and parses(method.request, raw):
            # For a duplicated field, the last value wins.
            ttl = rpc.LeaseGrantRequest.FromString(raw).TTL
            raw += number_field(1, max(ttl, TTL_MIN_S))
        before = self._cached_state or self.state()
        outcome = self.call(method, raw, token)
        self._cached_state = None
        self.check(method, raw, outcome)
        if not outcome.ok:
            self._cached_state = after = self.state()
            assert before == after, (method.path, raw[:200], outcome, before, after)
        return outcome

    def clean(self) -> None:
        """Periodically clear alarms, leases and keys, to keep later calls varied."""
        if self.calls % CLEANUP_INTERVAL:
            return
        self.disarm()
        for lease in self.must_call("LeaseLeases").leases:
            self.must_call("LeaseRevoke", ID=lease.ID)
        self.must_call("DeleteRange", key=b"\0", range_end=b"\0")

    def disarm(self) -> None:
        for active in self.must_call("Alarm").alarms:
            self.must_call(
                "Alarm",
                action="DEACTIVATE",
                alarm=active.alarm,
                memberID=active.memberID,
            )

    def check_recovery(self) -> None:
        """Kill the server and assert that it restarts with the same state."""
        self.check_log()
        before = self.state()
        self.restart()
        assert self.state() == before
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
        problems = re.findall(r'(?:Traceback|"level":"error").*', text)
        assert not problems, problems[:5]

    def memory_bytes(self) -> int:
        """Return the server's anonymous memory usage."""
        status = Path(f"/proc/{self.server.pid}/status").read_text()
        line = next(line for line in status.splitlines() if line.startswith("RssAnon"))
        return int(line.split()[1]) * 1024


@contextmanager
def start_target(directory: Path) -> Iterator[Target]:
    """Start a fresh LMDB server and yield its target."""
    with start_server(
        "lmdb",
        directory / "data",
        election_timeout=ELECTION_TIMEOUT_MS,
        heartbeat_interval=1000,
        bcrypt_cost=4,
    ) as server:
        target = Target(server)
        try:
            yield target
        finally:
            target.close()
