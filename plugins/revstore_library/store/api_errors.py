"""Specific exception types for etcd's errors, with advice for the caller."""

from __future__ import annotations

import errno
import os
from collections.abc import Mapping

from revstore import errors
from revstore.errors import ApiError, LimitError

_ADVICE: Mapping[ApiError, tuple[type[ApiError], str]] = {
    errors.COMPACTED: (errors.CompactedError, "use a newer revision"),
    errors.FUTURE_REV: (errors.FutureRevisionError, "the store has not reached it yet"),
    errors.LEASE_NOT_FOUND: (
        errors.LeaseNotFoundError,
        "it has expired or was revoked; grant a new one",
    ),
    errors.DUPLICATE_KEY: (ApiError, "a transaction can change each key only once"),
    errors.LEASE_EXIST: (ApiError, "omit lease_id to have one assigned"),
    errors.DISK_FULL: (
        errors.DiskFullError,
        "free up space, or delete keys and compact",
    ),
    # The advice for a LimitError ends with the name of the setting.
    errors.REQUEST_TOO_LARGE: (LimitError, "split it, or raise max_request_bytes"),
    errors.TOO_MANY_OPS: (LimitError, "split it, or raise max_txn_ops"),
    errors.NO_SPACE: (LimitError, "delete keys and compact, or raise quota_bytes"),
}
_SERVER_SPACE_ADVICE = (
    "delete keys and compact, free up the server's disk, or start it with "
    "--when-full=compact or a larger --quota-backend-bytes; on etcd, then disarm its alarm"
)


def typed_error(error: ApiError, limits: object = None) -> ApiError:
    """Convert an error to its specific type, adding the current limit if known."""
    if error.message.startswith(errors.REFUSED_BY_POLICY):
        return errors.RefusedError(error.code, error.message)
    if error not in _ADVICE or error.advice or type(error) is not ApiError:
        return error.fresh()
    error_type, advice = _ADVICE[error]
    if error_type is LimitError:
        limit = getattr(limits, advice.split()[-1], None)
        advice += " on the server" if limit is None else f" (currently {limit})"
        if error == errors.NO_SPACE and limit is None:
            advice = _SERVER_SPACE_ADVICE
    typed = error_type(error.code, error.message, advice)
    if error_type is errors.DiskFullError:
        # Programs recognize a full disk by the cause, as after a write that has failed.
        typed.__cause__ = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    return typed
