"""The JSON that the API exchanges with the pages.

Revisions and IDs are strings, since a JavaScript number has only 53 bits. Keys are
text with the escapes of ``revstore.common.terminal``, and values are base64.
"""

from __future__ import annotations

from typing import Annotated, Any

import msgspec

from revstore import KeyValue, WatchCanceled, errors
from revstore.client import OutcomeUnknown
from revstore.client.raw import INT64_MAX
from revstore.errors import ApiError, Code, RevstoreError, Unavailable, UsageError
from revstore.interfaces.plugin_tools import escape
from revstore_commands.ctl.changes.planning import ExistsError
from revstore_commands.ctl.changes.writing import ConflictError
from revstore_commands.ctl.commands.session import hint

Json = dict[str, Any]
Revision = Annotated[int, msgspec.Meta(ge=0, le=INT64_MAX)]

_STATUS_BY_CODE: dict[int, tuple[int, str]] = {
    Code.PERMISSION_DENIED: (403, "denied"),
    Code.UNAUTHENTICATED: (403, "denied"),
    Code.UNAVAILABLE: (503, "unreachable"),
    Code.DEADLINE_EXCEEDED: (503, "unreachable"),
    Code.UNIMPLEMENTED: (501, "unsupported"),
}
_STATUS_BY_MESSAGE = {
    errors.USER_EMPTY.message: (403, "denied"),
    errors.AUTH_FAILED.message: (403, "denied"),
    errors.COMPACTED.message: (410, "compacted"),
    errors.FUTURE_REV.message: (400, "future"),
}
_PLAIN_MESSAGES = {
    errors.USER_EMPTY.message: "The console has not logged in.",
    errors.AUTH_FAILED.message: "The console's login was refused.",
}
GRANT_HINT = "Ask an administrator for it, or start the console with another --user."


class Query(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Base class for the body of a request."""


class RejectedError(RevstoreError):
    """The console rejects a request; ``kind`` selects the heading on the page."""

    def __init__(self, status: int, kind: str, message: str) -> None:
        super().__init__(message)
        self.status, self.kind = status, kind


def describe_error(error: RevstoreError, needs: str = "") -> tuple[int, Json]:
    """Return the HTTP status and the body for an error.

    ``needs`` names the permission that the request needs, for a denial.
    """
    if _is_denial(error):
        message = f"This user needs {needs or 'another permission for this'}."
        return 403, {"kind": "denied", "message": message, "hint": GRANT_HINT}
    if isinstance(error, RejectedError):
        status, kind = error.status, error.kind
    elif isinstance(error, ConflictError):
        status, kind = 409, "conflict"
    elif isinstance(error, ExistsError):
        status, kind = 409, "exists"
    elif isinstance(error, OutcomeUnknown):
        status, kind = 504, "unknown"
    elif isinstance(error, ApiError):
        by_code = _STATUS_BY_CODE.get(error.code, (400, "failed"))
        status, kind = _STATUS_BY_MESSAGE.get(error.message, by_code)
    elif isinstance(error, WatchCanceled) and error.compact_revision:
        status, kind = 410, "compacted"
    elif isinstance(error, Unavailable):
        status, kind = 503, "unreachable"
    else:
        status, kind = (
            (400, "invalid") if isinstance(error, UsageError) else (502, "failed")
        )
    message = str(getattr(error, "message", error))
    message = _PLAIN_MESSAGES.get(message, message)
    return status, {"kind": kind, "message": message, "hint": hint(error)}


def _is_denial(error: RevstoreError) -> bool:
    # A watch's reason quotes the error, and etcd 3.4 sends some with another code.
    is_from_server = isinstance(error, ApiError | WatchCanceled)
    return is_from_server and errors.PERMISSION_DENIED.message in str(error)


def describe_pair(pair: KeyValue) -> Json:
    """Return everything about a pair but its value."""
    return {
        "key": escape(pair.key),
        "size": len(pair.value),
        "create_revision": str(pair.create_revision),
        "mod_revision": str(pair.mod_revision),
        "version": str(pair.version),
        "lease": format_id(pair.lease) if pair.lease else "",
    }


def format_id(number: int) -> str:
    """Format the ID of a lease or a member as etcdctl does."""
    return f"{number:016x}"
