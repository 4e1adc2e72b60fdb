"""Administrative calls: membership, maintenance, users and roles."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from google.protobuf.message import Message

from revstore import errors
from revstore.common.alarm_names import alarm_type
from revstore.common.paths import AnyPath
from revstore.errors import ApiError, Code, CorruptionError, Unavailable, UsageError
from revstore.proto import auth_pb2, health_pb2, rpc_pb2
from revstore_library.client.caller import Caller, CallOptions
from revstore_library.client.values import (
    Alarm,
    AuthStatus,
    Member,
    Permission,
    Status,
    decode_alarms,
    decode_member,
    decode_members,
    decode_permission,
    decode_status,
)
from revstore_library.store import calls, methods
from revstore_library.store.arguments import make_explicit_span
from revstore_library.store.methods import Method, Response, RetryPolicy
from revstore_library.store.values import HashResult, Key
from revstore_member.backup.new_file import new_snapshot

DIGEST_BYTES = 32
BACKUP_BUFFER_BYTES = 1 << 20


class CallerSource(Protocol):
    @property
    def caller(self) -> Caller:
        """The current process's caller."""


@dataclass
class _AdminService:
    _source: CallerSource
    _options: CallOptions

    @property
    def _caller(self) -> Caller:
        return self._source.caller

    async def _call(
        self, method: Method[Response], request: Message, endpoint: str | None = None
    ) -> Response:
        return await self._caller.call(method, request, self._options, endpoint)


class Cluster(_AdminService):
    """Membership calls, available as ``client.cluster``.

    Membership changes raise ``ApiError`` if the member does not exist, a URL is invalid
    or already in use, or too few members are healthy. After ``OutcomeUnknown``, check
    ``members`` before retrying.
    """

    async def members(self, *, linearizable: bool = True) -> tuple[Member, ...]:
        """Return all members. Raises: ApiError."""
        request = rpc_pb2.MemberListRequest(linearizable=linearizable)
        return decode_members(await self._call(methods.MEMBER_LIST, request))

    async def add(
        self, peer_urls: Sequence[str], *, is_learner: bool = False
    ) -> Member:
        """Add a member to the cluster; do this before starting the member."""
        request = rpc_pb2.MemberAddRequest(peerURLs=peer_urls, isLearner=is_learner)
        return decode_member((await self._call(methods.MEMBER_ADD, request)).member)

    async def remove(self, member_id: int) -> tuple[Member, ...]:
        """Remove a member and return the remaining ones."""
        request = rpc_pb2.MemberRemoveRequest(ID=member_id)
        return decode_members(await self._call(methods.MEMBER_REMOVE, request))

    async def update(
        self, member_id: int, peer_urls: Sequence[str]
    ) -> tuple[Member, ...]:
        """Change a member's peer URLs."""
        request = rpc_pb2.MemberUpdateRequest(ID=member_id, peerURLs=peer_urls)
        return decode_members(await self._call(methods.MEMBER_UPDATE, request))

    async def promote(self, member_id: int) -> tuple[Member, ...]:
        """Promote a learner to a voter. It must have caught up with the leader."""
        request = rpc_pb2.MemberPromoteRequest(ID=member_id)
        return decode_members(await self._call(methods.MEMBER_PROMOTE, request))


class Maintenance(_AdminService):
    """Maintenance calls, available as ``client.maintenance``.

    Calls without an ``endpoint`` go to any healthy member. All can raise ``ApiError``.
    """

    async def status(self, endpoint: str = "") -> Status:
        """Return a member's status."""
        request = rpc_pb2.StatusRequest()
        response = await self._call(methods.STATUS, request, endpoint or None)
        return decode_status(response)

    async def healthy(self, endpoint: str) -> bool:
        """Return True if a member is running and has a leader."""
        request = health_pb2.HealthCheckRequest()
        response = await self._call(methods.HEALTH, request, endpoint)
        return bool(response.status == health_pb2.HealthCheckResponse.SERVING)

    async def hash_kv(self, revision: int = 0, endpoint: str = "") -> HashResult:
        """Return a hash of the key-value history up to a revision (etcd's HashKV)."""
        call = calls.hash_kv(revision)
        response = await self._call(call.method, call.request, endpoint or None)
        return call.decode(response)

    async def alarms(self) -> tuple[Alarm, ...]:
        """Return the active alarms."""
        request = rpc_pb2.AlarmRequest(action="GET")
        return decode_alarms(await self._call(methods.ALARM, request))

    async def disarm(self, alarm: Alarm | None = None) -> tuple[Alarm, ...]:
        """Disarm one alarm, or all of them; return the ones that were active."""
        disarmed: list[Alarm] = []
        for active in await self.alarms() if alarm is None else (alarm,):
            request = rpc_pb2.AlarmRequest(
                action="DEACTIVATE",
                memberID=active.member_id,
                alarm=alarm_type(active.kind),
            )
            disarmed += decode_alarms(await self._call(methods.ALARM, request))
        return tuple(disarmed)

    async def defragment(self, endpoint: str) -> None:
        """Release a member's unused disk space."""
        await self._call(methods.DEFRAGMENT, rpc_pb2.DefragmentRequest(), endpoint)

    async def move_leader(self, member_id: int) -> None:
        """Transfer leadership to a member.

        Fails with FAILED_PRECONDITION if the member is not eligible, or if the current
        leader is not one of the client's endpoints.
        """
        request = rpc_pb2.MoveLeaderRequest(targetID=member_id)
        last_error: ApiError = errors.NOT_LEADER
        for endpoint in self._caller.pool.urls:
            try:
                if (await self.status(endpoint)).is_leader:
                    await self._call(methods.MOVE_LEADER, request, endpoint)
                    return
            except Unavailable:
                continue
            except ApiError as error:
                if error.code == Code.UNAVAILABLE:
                    last_error = error
                elif error != errors.NOT_LEADER:
                    raise
        raise last_error.fresh()

    async def snapshot(self, endpoint: str = "") -> AsyncIterator[bytes]:
        """Yield a member's backup in chunks; the last chunk is the checksum.

        Raises:
            ApiError: the member returned an error or the stream broke; safe to retry.
            CorruptionError: the checksum does not match.
        """
        if endpoint and endpoint not in self._caller.pool.urls:
            raise UsageError(f"{endpoint} is not an endpoint of this client")
        request = rpc_pb2.SnapshotRequest().SerializeToString()
        _, stream, _ = await self._caller.open_stream(
            methods.SNAPSHOT, self._options, request, endpoint
        )
        digest = hashlib.sha256()
        tail = b""
        try:
            while (message := await stream.receive()) is not None:
                tail += rpc_pb2.SnapshotResponse.FromString(message).blob
                if len(tail) > DIGEST_BYTES:
                    chunk, tail = tail[:-DIGEST_BYTES], tail[-DIGEST_BYTES:]
                    digest.update(chunk)
                    yield chunk
        finally:
            await stream.cancel()
        if digest.digest() != tail:
            raise CorruptionError("snapshot checksum mismatch; retry the download")
        yield tail

    async def backup(self, path: AnyPath, endpoint: str = "") -> int:
        """Atomically save a member's backup to a file, and return its size in bytes.

        Raises the same errors as ``snapshot``, or StorageError if the write fails.
        """
        spool = new_snapshot(path)
        buffer = bytearray()
        size = 0
        try:
            async for chunk in self.snapshot(endpoint):
                buffer += chunk
                size += len(chunk)
                if len(buffer) >= BACKUP_BUFFER_BYTES:
                    await asyncio.to_thread(spool.write, bytes(buffer))
                    buffer.clear()
            await asyncio.to_thread(spool.write, bytes(buffer))
            await asyncio.to_thread(spool.finish)
            spool.commit()
            return size
        finally:
            spool.discard()


class AuthAdmin(_AdminService):
    """User and role management, available as ``client.auth``.

    Every method except ``status`` requires the root role. All can raise ``ApiError``.
    """

    async def enable(self) -> None:
        """Enable authentication. The root user must exist and have the root role."""
        await self._auth("AuthEnable")

    async def disable(self) -> None:
        """Disable authentication."""
        await self._auth("AuthDisable")

    async def status(self) -> AuthStatus:
        """Return whether authentication is enabled."""
        response = await self._auth("AuthStatus")
        return AuthStatus(response.enabled, response.authRevision)

    async def add_user(self, name: str, password: str | None) -> None:
        """Add a user. One whose password is None must log in with a certificate."""
        if password is not None:
            _check_new_password(password)
        options = {"no_password": True} if password is None else None
        await self._auth("UserAdd", name=name, password=password, options=options)

    async def user_roles(self, name: str) -> tuple[str, ...]:
        """Return a user's roles."""
        return tuple((await self._auth("UserGet", name=name)).roles)

    async def users(self) -> tuple[str, ...]:
        """Return the names of all users."""
        return tuple((await self._auth("UserList")).users)

    async def delete_user(self, name: str) -> None:
        """Delete a user."""
        await self._auth("UserDelete", name=name)

    async def change_password(self, name: str, password: str) -> None:
        """Change a user's password and invalidate the user's tokens."""
        _check_new_password(password)
        await self._auth("UserChangePassword", name=name, password=password)

    async def grant_role(self, user: str, role: str) -> None:
        """Grant a role to a user."""
        await self._auth("UserGrantRole", user=user, role=role)

    async def revoke_role(self, user: str, role: str) -> None:
        """Revoke a role from a user."""
        await self._auth("UserRevokeRole", name=user, role=role)

    async def add_role(self, name: str) -> None:
        """Add a role."""
        await self._auth("RoleAdd", name=name)

    async def role_permissions(self, name: str) -> tuple[Permission, ...]:
        """Return a role's permissions."""
        response = await self._auth("RoleGet", role=name)
        return tuple(map(decode_permission, response.perm))

    async def roles(self) -> tuple[str, ...]:
        """Return the names of all roles."""
        return tuple((await self._auth("RoleList")).roles)

    async def delete_role(self, name: str) -> None:
        """Delete a role."""
        await self._auth("RoleDelete", role=name)

    async def grant_permission(
        self,
        role: str,
        kind: str,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
    ) -> None:
        """Grant READ, WRITE or READWRITE on a key, a range or a prefix.

        Raises UsageError if ``kind`` is unknown or the key arguments conflict.
        """
        kinds = auth_pb2.Permission.Type.keys()
        if kind.upper() not in kinds:
            known = ", ".join(kinds)
            raise UsageError(f"unknown permission {kind!r}; use one of {known}")
        first, range_end = make_explicit_span(key, prefix, start, end)
        permission = {"permType": kind.upper(), "key": first, "range_end": range_end}
        await self._auth("RoleGrantPermission", name=role, perm=permission)

    async def revoke_permission(
        self,
        role: str,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
    ) -> None:
        """Revoke the permission granted for exactly this key, range or prefix."""
        key, end = make_explicit_span(key, prefix, start, end)
        await self._auth("RoleRevokePermission", role=role, key=key, range_end=end)

    async def _auth(self, rpc: str, **fields: object) -> Any:
        stem = f"Auth{rpc.removeprefix('Auth')}"
        request = getattr(rpc_pb2, f"{stem}Request")(**fields)
        response = getattr(rpc_pb2, f"{stem}Response")
        is_read = rpc.endswith(("Get", "List", "Status"))
        policy = RetryPolicy.REPEATABLE if is_read else RetryPolicy.NON_REPEATABLE
        method = Method(f"/etcdserverpb.Auth/{rpc}", response, policy)
        return await self._call(method, request)


def _check_new_password(password: str) -> None:
    # etcd accepts it, and then lets everyone in as that user.
    if not password:
        raise UsageError(
            "the password is empty; choose one, or for a user who logs in with a "
            "certificate, add the user with password=None (ctl: --no-password)"
        )
