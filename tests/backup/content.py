"""Populate a store with every kind of data, and read back its client-visible state."""

from __future__ import annotations

from types import TracebackType
from typing import Any, Self, TypeVar

import grpc
from google.protobuf.message import Message

from revstore.proto import rpc_pb2 as r
from revstore.proto.auth_pb2 import Permission, UserAddOptions
from revstore.proto.kv_pb2 import Event

Response = TypeVar("Response", bound=Message)


class Api:
    """A minimal gRPC client that can log in as root."""

    def __init__(self, address: str) -> None:
        self._channel = grpc.insecure_channel(address)
        self._metadata: list[tuple[str, str]] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        self._channel.close()

    def __call__(
        self, method: str, request: Message, response_type: type[Response]
    ) -> Response:
        """Call ``Service/Method``."""
        call: Any = self._channel.unary_unary(
            f"/etcdserverpb.{method}",
            request_serializer=type(request).SerializeToString,
            response_deserializer=response_type.FromString,
        )
        response: Response = call(request, metadata=self._metadata, timeout=20)
        return response

    def do(self, method: str, request: Message) -> None:
        """Call a method and discard the response."""
        self(method, request, r.ResponseHeader)

    def log_in(self) -> None:
        """Authenticate as root for all later calls."""
        request = r.AuthenticateRequest(name="root", password="pw")
        response = self("Auth/Authenticate", request, r.AuthenticateResponse)
        self._metadata = [("token", response.token)]

    def put(self, key: str, value: str, lease: int = 0) -> int:
        """Put a key; returns the revision."""
        request = r.PutRequest(key=key.encode(), value=value.encode(), lease=lease)
        return self("KV/Put", request, r.PutResponse).header.revision

    def alarm(self, action: Any) -> None:
        """Raise or clear NOSPACE for a nonexistent member, so the alarm persists."""
        self.do(
            "Maintenance/Alarm",
            r.AlarmRequest(action=action, memberID=7, alarm=r.NOSPACE),
        )

    def put_after(self, value: str) -> int:
        """Put a key after ``fill``, clearing the alarm temporarily."""
        self.alarm(r.AlarmRequest.DEACTIVATE)
        revision = self.put("key/after", value)
        self.alarm(r.AlarmRequest.ACTIVATE)
        return revision

    def revision(self) -> int:
        """Return this member's current revision."""
        request = r.RangeRequest(key=b"\0", serializable=True)
        return self("KV/Range", request, r.RangeResponse).header.revision

    def delete(self, key: str) -> int:
        """Delete a key; returns the revision."""
        request = r.DeleteRangeRequest(key=key.encode())
        response = self("KV/DeleteRange", request, r.DeleteRangeResponse)
        return response.header.revision

    def events(self, start: int, end: int) -> list[Event]:
        """Return all events from ``start`` to ``end``, which must have an event."""
        call: Any = self._channel.stream_stream(
            "/etcdserverpb.Watch/Watch",
            request_serializer=r.WatchRequest.SerializeToString,
            response_deserializer=r.WatchResponse.FromString,
        )
        create = r.WatchCreateRequest(
            key=b"\0", range_end=b"\0", start_revision=start, prev_kv=True
        )
        request = r.WatchRequest(create_request=create)
        responses = call(iter([request]), metadata=self._metadata, timeout=20)
        events: list[Event] = []
        while not events or events[-1].kv.mod_revision < end:
            events += next(responses).events
        responses.cancel()
        return events


def fill(api: Api) -> None:
    """Write history, leases, users and roles, enable auth, and raise an alarm."""
    for number in range(30):
        api.put(f"key/{number % 12:02}", f"value {number}")
    api.delete("key/03")
    api.delete("key/04")
    api.put("key/04", "again")
    api.put("big", "v" * 100_000)
    for lease in (600, -3000):
        api.do("Lease/LeaseGrant", r.LeaseGrantRequest(ID=lease, TTL=abs(lease)))
        api.put(f"leased/{lease}", "x", lease)
    api.do("KV/Compact", r.CompactionRequest(revision=20, physical=True))
    # Compacting at a deletion keeps its tombstone.
    revision = api.delete("key/05")
    api.do("KV/Compact", r.CompactionRequest(revision=revision, physical=True))
    api.put("key/06", "after the compaction")
    api.delete("key/07")
    reads = Permission(permType=Permission.READ, key=b"key/", range_end=b"key0")
    for role in ("root", "reader"):
        api.do("Auth/RoleAdd", r.AuthRoleAddRequest(name=role))
    api.do(
        "Auth/RoleGrantPermission",
        r.AuthRoleGrantPermissionRequest(name="reader", perm=reads),
    )
    for user, role in (("root", "root"), ("ann", "reader")):
        api.do("Auth/UserAdd", r.AuthUserAddRequest(name=user, password="pw"))
        api.do("Auth/UserGrantRole", r.AuthUserGrantRoleRequest(user=user, role=role))
    options = UserAddOptions(no_password=True)
    api.do("Auth/UserAdd", r.AuthUserAddRequest(name="certified", options=options))
    api.do("Auth/AuthEnable", r.AuthEnableRequest())
    api.log_in()
    api.alarm(r.AlarmRequest.ACTIVATE)


def facts(api: Api) -> dict[str, Any]:
    """Return the client-visible state, for comparing stores."""

    def query(method: str, request: Message, response_type: type[Response]) -> Response:
        response = api(method, request, response_type)
        response.ClearField("header")
        return response

    head = api("KV/Range", r.RangeRequest(key=b"\0", range_end=b"\0"), r.RangeResponse)
    now = head.header.revision
    newest = query("Maintenance/HashKV", r.HashKVRequest(), r.HashKVResponse)
    compacted = newest.compact_revision
    hashes = {
        revision: query(
            "Maintenance/HashKV", r.HashKVRequest(revision=revision), r.HashKVResponse
        ).hash
        for revision in range(max(compacted, 1) + 1, now + 1)
    }
    before = r.RangeRequest(key=b"\0", range_end=b"\0", revision=max(compacted, 1))
    leases = {}
    for lease in query(
        "Lease/LeaseLeases", r.LeaseLeasesRequest(), r.LeaseLeasesResponse
    ).leases:
        request = r.LeaseTimeToLiveRequest(ID=lease.ID, keys=True)
        response = query("Lease/LeaseTimeToLive", request, r.LeaseTimeToLiveResponse)
        leases[lease.ID] = response.grantedTTL, sorted(response.keys)
    users = query(
        "Auth/UserList", r.AuthUserListRequest(), r.AuthUserListResponse
    ).users
    roles = query(
        "Auth/RoleList", r.AuthRoleListRequest(), r.AuthRoleListResponse
    ).roles
    alarm = r.AlarmRequest(action=r.AlarmRequest.GET)
    return {
        "revision": now,
        "compacted": compacted,
        "hashes": hashes,
        "keys": list(head.kvs),
        "history": list(query("KV/Range", before, r.RangeResponse).kvs),
        "leases": leases,
        "users": {
            user: list(
                query(
                    "Auth/UserGet",
                    r.AuthUserGetRequest(name=user),
                    r.AuthUserGetResponse,
                ).roles
            )
            for user in users
        },
        "roles": {
            role: list(
                query(
                    "Auth/RoleGet",
                    r.AuthRoleGetRequest(role=role),
                    r.AuthRoleGetResponse,
                ).perm
            )
            for role in roles
            if role != "root"  # 3.4 does not list root's permissions.
        },
        "alarms": list(query("Maintenance/Alarm", alarm, r.AlarmResponse).alarms),
        "auth": _auth_status(api),
    }


def _auth_status(api: Api) -> r.AuthStatusResponse | None:
    """Return the auth status, or None if the server predates that RPC."""
    try:
        response = api("Auth/AuthStatus", r.AuthStatusRequest(), r.AuthStatusResponse)
    except grpc.RpcError as error:
        if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
            raise
        return None
    response.ClearField("header")
    return response
