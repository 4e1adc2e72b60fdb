"""The two ways to report a lock that was lost: an error, and a line in the log."""

from __future__ import annotations

from revstore.common import logs
from revstore.errors import RevstoreError

LOG = logs.get(__name__)


class LockLostError(RevstoreError):
    """A lock was lost before it was released, so another may have held it too."""


def lost_error(prefix: bytes) -> LockLostError:
    return LockLostError(_describe(prefix))


def log_loss(prefix: bytes) -> None:
    # The name is in the text, because an application's handlers do not show fields.
    LOG.warn(_describe(prefix))


def lock_name(prefix: bytes) -> str:
    return prefix.removesuffix(b"/").decode(errors="backslashreplace")


def _describe(prefix: bytes) -> str:
    name = lock_name(prefix)
    return (
        f"the lock {name!r} was lost before it was released, and "
        "another caller may have held it; increase its ttl_s if holders can pause for "
        "this long"
    )
