"""The user of a long stream, whose access is checked again while the stream is open.

A token only says who opened the stream. From then on the user's current roles decide, so
a stream outlives an expired token or a changed password, but not a lost permission.
"""

from __future__ import annotations

from collections.abc import Callable

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.transport import Stream
from revstore_member.replica.replica import Replica
from revstore_member.state.auth.info import AuthInfo, OutsideLogin
from revstore_member.state.auth.permissions import UserPermissions

LOGIN_REQUIRED = ApiError(errors.Code.UNAVAILABLE, errors.USER_EMPTY.message)
"""Ends a stream that began before authentication was enabled, or that needs a new token
for an outside login. After UNAVAILABLE, clients log in and resume their watches; after any
other code, etcd's Go client gives up."""

Check = Callable[[AuthInfo | None], None]
"""Raises ApiError if a user lacks a permission."""


class StreamAccess:
    """Remembers who has opened a stream."""

    __slots__ = ("_began_unchecked", "_outside", "_replica", "_stream", "_user")

    def __init__(self, replica: Replica, stream: Stream) -> None:
        self._replica = replica
        self._stream = stream
        self._user = ""
        self._outside: OutsideLogin | None = None
        self._began_unchecked = not replica.auth.enabled

    @property
    def user(self) -> str:
        """The user who was last verified, even if the token has expired since."""
        return self._user

    def permissions(self) -> UserPermissions | None:
        """Return what the user may do, if known; the same object until that changes."""
        auth = self._replica.auth
        if not auth.enabled or not self._user:
            return None
        return auth.state.permissions(self._user)

    def identify(self) -> AuthInfo | None:
        """Verify the credentials for a new request. Raises: ApiError."""
        if not self._replica.auth.enabled:
            self._began_unchecked = True
            return None
        try:
            info = self._replica.authenticate(self._stream.metadata())
        except ApiError:
            # Its token expires even while it is in use, and a stream cannot get another.
            if self._outside:
                raise LOGIN_REQUIRED.fresh() from None
            raise
        if info is not None:
            self._user = info.username
            self._outside = info.outside
        return info

    def recheck(self, check: Check) -> None:
        """Run a check with the user's current roles.

        Raises:
            ApiError: that of ``check``, or LOGIN_REQUIRED if the stream has to end.
        """
        auth = self._replica.auth
        if not auth.enabled:
            return
        if self._outside and auth.outside_refusal(self._outside):
            raise errors.PERMISSION_DENIED.fresh()
        if self._user:
            check(AuthInfo(self._user, auth.revision))
        elif self._began_unchecked:
            try:
                info = self.identify()
                auth.check_authenticated(info)
                check(info)
            except ApiError:
                # A certificate's user may be denied, although the client has a password.
                raise LOGIN_REQUIRED.fresh() from None
