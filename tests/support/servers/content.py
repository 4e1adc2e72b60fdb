"""Populate a store with every kind of data, and read back its client-visible state."""

from __future__ import annotations

from typing import Any, Self

import grpc

from revstore.common.closing import Closing
from revstore.proto import rpc_pb2 as r
from revstore.proto.auth_pb2 import Permission, UserAddOptions
from revstore.proto.kv_pb2 import Event

ALL_KEYS: dict[str, Any] = {"key": b"\0", "range_end": b"\0"}


class Api(Closing):
    """A minimal gRPC client that can log in as root."""

    def __init__(self, address: str) -> None:
        self._channel: Any = grpc.insecure_channel(address)
        self._metadata: list[tuple[str, str]] = []

    def close(self) -> None:
        self._channel.close()

    def __call__(self, path: str, /, **fields: Any) -> Any:
        """Call ``Service/Method`` with a request built from ``fields``."""
        service, _, name = path.partition("/")
        method = r.DESCRIPTOR.services_by_name[service].methods_by_name[name]
        request = getattr(r, method.input_type.name)(**fields).SerializeToString()
        call = self._channel.unary_unary(f"/etcdserverpb.{path}")
        response = call(request, metadata=self._metadata, timeout=60)
        return getattr(r, method.output_type.name).FromString(response)

    def log_in(self) -> Self:
        """Authenticate as root for all later calls."""
        response = self("Auth/Authenticate", name="root", password="pw")
        self._metadata = [("token", response.token)]
        return self

    def put(self, key: str, value: str, lease: int = 0) -> int:
        """Put a key and return the revision."""
        response = self("KV/Put", key=key.encode(), value=value.encode(), lease=lease)
        return int(response.header.revision)

    def delete(self, key: str) -> int:
        """Delete a key and return the revision."""
        return int(self("KV/DeleteRange", key=key.encode()).header.revision)

    def revision(self) -> int:
        """Return this member's current revision."""
        return int(self("KV/Range", key=b"\0", serializable=True).header.revision)

    def alarm(self, action: Any) -> None:
        """Raise or clear NOSPACE for a nonexistent member, so the alarm persists."""
        self("Maintenance/Alarm", action=action, memberID=7, alarm=r.NOSPACE)

    def put_bypassing_alarm(self, value: str) -> int:
        """Put a key after ``fill``, clearing the alarm temporarily."""
        self.alarm(r.AlarmRequest.DEACTIVATE)
        revision = self.put("key/after", value)
        self.alarm(r.AlarmRequest.ACTIVATE)
        return revision

    def events(self, start: int, end: int) -> list[Event]:
        """Return the events from ``start`` to ``end``, which must have an event."""
        create = r.WatchCreateRequest(**ALL_KEYS, start_revision=start, prev_kv=True)
        request = r.WatchRequest(create_request=create).SerializeToString()
        call = self._channel.stream_stream("/etcdserverpb.Watch/Watch")
        responses = call(iter([request]), metadata=self._metadata, timeout=20)
        events: list[Event] = []
        while not events or events[-1].kv.mod_revision < end:
            events += r.WatchResponse.FromString(next(responses)).events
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
        api("Lease/LeaseGrant", ID=lease, TTL=abs(lease))
        api.put(f"leased/{lease}", "x", lease)
    api("KV/Compact", revision=20, physical=True)
    # Compacting at a deletion keeps its tombstone.
    revision = api.delete("key/05")
    api("KV/Compact", revision=revision, physical=True)
    api.put("key/06", "after the compaction")
    api.delete("key/07")
    read_permission = Permission(
        permType=Permission.READ, key=b"key/", range_end=b"key0"
    )
    for role in ("root", "reader"):
        api("Auth/RoleAdd", name=role)
    api("Auth/RoleGrantPermission", name="reader", perm=read_permission)
    for user, role in (("root", "root"), ("ann", "reader")):
        api("Auth/UserAdd", name=user, password="pw")
        api("Auth/UserGrantRole", user=user, role=role)
    options = UserAddOptions(no_password=True)
    api("Auth/UserAdd", name="certified", options=options)
    api("Auth/AuthEnable")
    api.log_in()
    api.alarm(r.AlarmRequest.ACTIVATE)


def dump_state(api: Api) -> dict[str, Any]:
    """Return the client-visible state, for comparing stores."""
    current = api("KV/Range", **ALL_KEYS)
    compacted = api("Maintenance/HashKV").compact_revision
    oldest = max(compacted, 1)
    state = {
        "revision": current.header.revision,
        "compacted": compacted,
        "keys": list(current.kvs),
        "history": list(api("KV/Range", **ALL_KEYS, revision=oldest).kvs),
        "alarms": list(api("Maintenance/Alarm", action="GET").alarms),
    }
    for revision in range(oldest + 1, current.header.revision + 1):
        state[f"hash {revision}"] = api("Maintenance/HashKV", revision=revision).hash
    for lease in api("Lease/LeaseLeases").leases:
        info = api("Lease/LeaseTimeToLive", ID=lease.ID, keys=True)
        state[f"lease {lease.ID}"] = info.grantedTTL, sorted(info.keys)
    for user in api("Auth/UserList").users:
        state[f"user {user}"] = list(api("Auth/UserGet", name=user).roles)
    for role in api("Auth/RoleList").roles:
        if role != "root":  # 3.4 does not list root's permissions.
            state[f"role {role}"] = list(api("Auth/RoleGet", role=role).perm)
    try:
        status = api("Auth/AuthStatus")
    except grpc.RpcError as error:
        if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
            raise
        return state | {"auth": None}  # The server predates this RPC.
    return state | {"auth": (status.enabled, status.authRevision)}
