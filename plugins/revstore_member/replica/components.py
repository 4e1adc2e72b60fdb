"""The two ways to take part in a running member.

The member asks its components, in the order in which they were attached. It tells its
events to whoever observes them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from revstore_member.state.observers import Observers

if TYPE_CHECKING:
    from revstore.errors import ApiError
    from revstore.interfaces.consensus import Message
    from revstore.interfaces.transport import Call, ClientServer, Method
    from revstore.proto.rpc_pb2 import AlarmRequest
    from revstore.types import ApplyResult
    from revstore_member.replica.peers.identity_status import IdentityStatus
    from revstore_member.state.auth.info import AuthInfo, OutsideLogin


class Component:
    """A part that is attached to a replica. Each default leaves the member as it is.

    All methods run on the member's loop, and must not block.
    """

    # ----- starting and running

    async def run(self) -> None:
        """Work in the background, from when a server has links until it closes.

        An exception stops the member.
        """

    def may_serve(self) -> bool:
        """Return whether a server that has caught up may go on with its start."""
        return True

    async def before_serving(self) -> None:
        """Take a last step before clients are served. An exception ends the start."""

    def before_tick(self, now: float) -> None:
        """Like ``tick``, but before consensus and the requests' timeouts advance."""

    def skips_tick(self) -> bool:
        """Return whether consensus must miss the current tick, which delays a campaign."""
        return False

    def tick(self, now: float) -> None:
        """Called once per heartbeat interval."""

    def on_stopped(self) -> None:
        """Called once, after the member has stopped and failed its pending requests."""

    # ----- peers

    def admits(self, message: Message) -> bool:
        """Return whether consensus may see a message from a peer.

        A later component sees a message first. A StorageError stops the member.
        """
        return True

    def withholds_snapshot(self, member: int) -> bool:
        """Return True to send no snapshot; then report it to consensus as failed."""
        return False

    def on_question(self, question: bytes) -> bytes:
        """Respond to a question at the peer URL; empty if it is not for this component."""
        return b""

    def identity_status(self) -> IdentityStatus | None:
        """Return the part of this member's status that reveals copies and splits."""
        return None

    # ----- clients

    def methods(self) -> Sequence[Method]:
        """Return further gRPC methods. Even a learner serves them."""
        return ()

    def wrap(self, method: Method) -> Method:
        """Return what serves a method's calls. A later component sees a call first."""
        return method

    def intercept(self, method: Method) -> Method:
        """Like ``wrap``, behind the gate, and also for the calls that locks make.

        It is asked again after ``Events.interceptors_changed``, so a component that has
        nothing to do can return the method itself, which costs a call nothing.
        """
        return method

    def on_listening(self, server: ClientServer) -> None:
        """Called for each listener, once it serves clients."""


C = TypeVar("C", bound=Component)


class Components(list[Component]):
    """A replica's components, in order."""

    def find(self, kind: type[C]) -> C:
        """Return the component of a type. Raises: LookupError."""
        for component in self:
            if isinstance(component, kind):
                return component
        raise LookupError(f"no {kind.__name__} is attached")


class Revocation(NamedTuple):
    """The outcome of a lease revocation that this member has proposed."""

    lease: int
    outcome: ApplyResult | ApiError
    """Its revision is 0 if the lease had no keys."""
    call: Call | None = None
    """None if the lease has expired."""
    caller: AuthInfo | None = None


class OutsideAttempt(NamedTuple):
    """The outcome of a login through an authenticator, unless its password was wrong."""

    call: Call
    login: OutsideLogin | None
    """None if the authenticator has failed."""
    problem: str
    """Empty if the caller has got a token."""


class Events:
    """What happens to a member. Observers are called on its loop."""

    def __init__(self) -> None:
        self.members_changed: Observers[[]] = Observers()
        """The applied membership may have changed."""
        self.peer_connected: Observers[[int]] = Observers()
        """The member with this ID has opened a connection."""
        self.leader_lost: Observers[[]] = Observers()
        """Three election timeouts have passed without a known leader."""
        self.entries_applied: Observers[[]] = Observers()
        """Entries have taken effect, but no result or watch event has shown that yet."""
        self.alarm_applied: Observers[[AlarmRequest]] = Observers()
        """An alarm request was applied, and no later entry yet."""
        self.data_mismatch_changed: Observers[[]] = Observers()
        """``Replica.data_mismatch`` has changed."""
        self.write_refused: Observers[[]] = Observers()
        """A write was refused for lack of space, and has raised no alarm."""
        self.call_failed: Observers[[str, Call, ApiError]] = Observers()
        """A client's call to this path fails, or a watch on it is refused.

        The activity feature reports the calls that it meters; others report themselves.
        """
        self.removal_completed: Observers[[]] = Observers()
        """This member is about to stop, because the others no longer need it."""
        self.interceptors_changed: Observers[[]] = Observers()
        """A component's ``intercept`` would now return something else."""
        self.revocation_finished: Observers[[Revocation]] = Observers()
        """A revocation that this member has proposed was applied, or has failed."""
        self.outside_login_finished: Observers[[OutsideAttempt]] = Observers()
        """An authenticator has failed, or has returned an identity."""
        self.failed: Observers[[]] = Observers()
        """``Replica.failure`` has just been set."""
