"""The methods that change access or act on the whole store, and what their lines show.

Only the fields named here are read, so no password or hash can get into a line.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from revstore.proto.auth_pb2 import Permission
from revstore.proto.rpc_pb2 import MemberAddResponse
from revstore_member.replica.serving.request_text import show, show_name


class Change(NamedTuple):
    """A method's message, which is etcd's, and its request's fields for the names."""

    message: str
    user_field: str = ""
    role_field: str = ""


CHANGES = {
    "AuthEnable": Change("enabled authentication"),
    "AuthDisable": Change("disabled authentication"),
    "UserAdd": Change("added a user", user_field="name"),
    "UserDelete": Change("deleted a user", user_field="name"),
    "UserChangePassword": Change("changed a password of a user", user_field="name"),
    "UserGrantRole": Change("granted a role to a user", "user", "role"),
    "UserRevokeRole": Change("revoked a role from a user", "name", "role"),
    "RoleAdd": Change("created a role", role_field="name"),
    "RoleDelete": Change("deleted a role", role_field="role"),
    "RoleGrantPermission": Change(
        "granted/updated a permission to a user", role_field="name"
    ),
    "RoleRevokePermission": Change("revoked a permission on range", role_field="role"),
}

SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
DOWNLOAD = "began to download a snapshot"
OPERATIONS = {
    "/etcdserverpb.KV/Compact": "requested a compaction",
    "/etcdserverpb.Maintenance/Defragment": "requested a defragmentation",
    "/etcdserverpb.Cluster/MemberAdd": "requested a new member",
    "/etcdserverpb.Cluster/MemberRemove": "requested the removal of a member",
    "/etcdserverpb.Cluster/MemberUpdate": "requested new peer URLs for a member",
    "/etcdserverpb.Cluster/MemberPromote": "requested the promotion of a member",
}
"""By path, the message for a call that has succeeded."""


def role_fields(method: str, request: Any) -> dict[str, str]:
    """Return the role and the permission that a request names, as printable text."""
    fields = {}
    if role_field := CHANGES[method].role_field:
        fields["role-name"] = show_name(getattr(request, role_field))
    if method == "RoleGrantPermission":
        kind = request.perm.permType
        is_known = kind in Permission.Type.values()
        fields["permission-name"] = (
            Permission.Type.Name(kind) if is_known else f"{kind}"
        )
        fields |= _range_fields(request.perm)
    elif method == "RoleRevokePermission":
        fields |= _range_fields(request)
    return fields


def operation_fields(
    method: str, request: Any, response: bytes | None
) -> dict[str, str]:
    """Return the revision or the member that a call names, as printable text."""
    fields = {}
    if method == "Compact":
        fields["revision"] = f"{request.revision}"
    elif method == "MemberAdd":
        if response is not None:
            fields["member"] = f"{MemberAddResponse.FromString(response).member.ID:x}"
    elif method != "Defragment":
        fields["member"] = f"{request.ID:x}"
    # URLs that were refused may have a password.
    if method in ("MemberAdd", "MemberUpdate") and response is not None:
        fields["peer-urls"] = show_name(",".join(request.peerURLs))
    return fields


def _range_fields(keys: Any) -> dict[str, str]:
    return {"key": show(keys.key), "range-end": show(keys.range_end)}
