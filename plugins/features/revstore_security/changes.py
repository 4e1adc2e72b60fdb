"""The methods that change who may do what, and what the log shows of their requests.

Only the fields named here are read, so no password or hash can get into a line.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from revstore.proto.auth_pb2 import Permission
from revstore_replica.serving.request_text import show, show_name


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


def _range_fields(keys: Any) -> dict[str, str]:
    return {"key": show(keys.key), "range-end": show(keys.range_end)}
