"""The identity attached to a request, and its log entry if an authenticator gave it."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from revstore import errors
from revstore.proto import raft_internal_pb2


class OutsideLogin(msgspec.Struct, frozen=True, gc=False):
    """A login that an authenticator has accepted."""

    user: str
    identity: str
    """The caller's name in the authenticator's service."""
    may_be_root: bool
    """The setting of the member that served the login, so that all judge it alike."""


class AuthInfo(msgspec.Struct, frozen=True, gc=False):
    """A username, and the auth revision at which it was verified."""

    username: str
    revision: int
    outside: OutsideLogin | None = None
    """Known from the token only, and never when an entry is applied."""


class AdmittedMetadata(dict[str, str]):
    """The metadata of a call that the member makes for an open call of an outside login.

    No use extends such a login's token, and a lock may wait for longer than it lives.
    This is a type rather than a key, so that no client can send it.
    """

    __slots__ = ("login",)

    def __init__(self, metadata: Mapping[str, str], login: OutsideLogin) -> None:
        super().__init__(metadata)
        self.login = login


class _OutsideEntry(msgspec.Struct, frozen=True):
    login: OutsideLogin
    token_prefix: str
    wall_time: float
    """When the password was accepted. A member may apply the entry much later."""


def encode_outside_login(
    login: OutsideLogin, token_prefix: str, wall_time: float
) -> raft_internal_pb2.InternalAuthenticateRequest:
    """Return the entry: an Authenticate request without a name (docs/design/auth.md)."""
    # No log shows ``password``, whereas etcd logs the ``simple_token`` of this entry.
    details = msgspec.json.encode(_OutsideEntry(login, token_prefix, wall_time))
    return raft_internal_pb2.InternalAuthenticateRequest(password=details.decode())


def decode_outside_login(
    request: raft_internal_pb2.InternalAuthenticateRequest,
) -> tuple[OutsideLogin, str, float]:
    """Return an entry's login, its token's prefix and its time. Raises: AUTH_FAILED."""
    try:
        entry = msgspec.json.decode(request.password, type=_OutsideEntry)
    except (msgspec.DecodeError, RecursionError):
        raise errors.AUTH_FAILED.fresh() from None
    return entry.login, entry.token_prefix, entry.wall_time
