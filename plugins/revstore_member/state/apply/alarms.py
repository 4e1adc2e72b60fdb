"""Member alarms and the requests they block.

The "alarm" keyspace maps member ID (8 bytes, big-endian) and alarm type (4 bytes) to an
empty value. Raising and clearing are idempotent (etcd API, Maintenance.Alarm).
"""

from __future__ import annotations

from struct import Struct
from typing import Any

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.store import Store
from revstore_member.state.plans import all_puts
from revstore_member.state.requests import Tag

_ROW = Struct(">Qi")
_ROWS_END = b"\xff" * (_ROW.size + 1)

RANGE = 3
"""Field number of a range request in InternalRaftRequest; old logs may contain one."""

REJECTED_IF_CORRUPT = frozenset(
    (
        RANGE,
        Tag.PUT,
        Tag.DELETE_RANGE,
        Tag.TXN,
        Tag.COMPACTION,
        Tag.LEASE_GRANT,
        Tag.LEASE_REVOKE,
    )
)


class Alarms:
    """The replicated set of alarms."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._active: set[tuple[int, int]] = set()
        self.any = False
        """True if any alarm is active."""
        self.reload()

    def reload(self) -> None:
        """Reload the alarms after the store's contents have been replaced."""
        self._active = {
            _ROW.unpack(key)
            for key, _ in self._store.system.scan(tables.ALARM, b"", _ROWS_END)
        }
        self.any = bool(self._active)

    def is_active(self, member: int, alarm: int) -> bool:
        """Return whether a member has an alarm of this type."""
        return (member, alarm) in self._active

    def members(self, alarm: int = 0) -> list[rpc_pb2.AlarmMember]:
        """Return the alarms of one type (0 for all), sorted by member ID."""
        return [
            rpc_pb2.AlarmMember(memberID=member, alarm=kind)  # type: ignore[arg-type] # open enum
            for member, kind in sorted(self._active)
            if alarm in (0, kind)
        ]

    def check_request(self, tag: int, request: Any) -> ApiError | None:
        """Return an error if an active alarm blocks the request, else None."""
        kinds = {kind for _, kind in self._active}
        if rpc_pb2.CORRUPT in kinds and tag in REJECTED_IF_CORRUPT:
            return errors.CORRUPT
        if rpc_pb2.NOSPACE in kinds:
            if tag in (Tag.PUT, Tag.LEASE_GRANT):
                return errors.NO_SPACE
            if tag == Tag.TXN and any(all_puts(request)):
                return errors.NO_SPACE
        return None

    def apply(self, request: rpc_pb2.AlarmRequest) -> ApplyResult:
        """Raise, clear or list alarms; an unknown action returns an empty list."""
        members: list[rpc_pb2.AlarmMember] = []
        row = (request.memberID, int(request.alarm))
        member = rpc_pb2.AlarmMember(memberID=row[0], alarm=request.alarm)
        if request.action == rpc_pb2.AlarmRequest.GET:
            members = self.members(int(request.alarm))
        elif request.action == rpc_pb2.AlarmRequest.ACTIVATE:
            if request.alarm != rpc_pb2.NONE:
                self._active.add(row)
                self._store.system.put(tables.ALARM, _ROW.pack(*row), b"")
                members = [member]
        elif request.action == rpc_pb2.AlarmRequest.DEACTIVATE and row in self._active:
            self._active.discard(row)
            self._store.system.delete(tables.ALARM, _ROW.pack(*row))
            members = [member]
        self.any = bool(self._active)
        body = rpc_pb2.AlarmResponse(alarms=members).SerializeToString()
        return ApplyResult(0, body)
