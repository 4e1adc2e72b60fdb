"""The few values that one part of a replica changes and others read.

Each class names its owner, which alone assigns to it (tests/tidy/test_code.py). A part
gets only those that it reads. They are plain attributes, because every request reads some.
"""

from __future__ import annotations

from revstore import errors
from revstore.errors import ApiError, CorruptionError, OutdatedError
from revstore.interfaces.consensus import Role


class Lifecycle:
    """Says whether the store may be used. Owner: ``Replica``."""

    def __init__(self) -> None:
        self.stopped = False
        self.failure: Exception | None = None
        """The error that has stopped the member, if any."""
        self.installing = False
        """True while a snapshot is being installed."""

    def stop_error(self) -> ApiError:
        """Return the error for requests to a stopped replica."""
        if self.failure is None:
            return errors.STOPPED
        text = f"revstore: storage failed, restart the member: {self.failure}"
        if isinstance(self.failure, CorruptionError):
            text = f"revstore: this member's data is damaged: {self.failure}"
        elif isinstance(self.failure, OutdatedError):
            text = f"revstore: {self.failure}"
        return ApiError(errors.Code.UNAVAILABLE, text)


class ConsensusView:
    """The state of consensus, as of its last handled output. Owner: ``Replica``."""

    def __init__(self, term: int, commit: int) -> None:
        self.role = Role.FOLLOWER
        self.is_leader = False
        self.leader = 0
        """The leader's member ID, or 0 if unknown."""
        self.term = term
        self.commit = commit


class ApplyProgress:
    """The progress of applying committed entries. Owner: ``Applier``."""

    def __init__(self, applied: int) -> None:
        self.applied = applied
        """The applied index."""
        self.apply_sequence = 0
        """Odd while entries are being applied, and permanently after a failed apply.
        While it is odd, reads on other threads may see half of a transaction."""
        self.has_background_work = False
        """True if entries were applied since ``Applier.begin_background_work``."""


class MemberSummary:
    """The member list in brief, as of the applied index. Owner: ``Replica``."""

    def __init__(self) -> None:
        self.member_ids: list[int] = []
        self.is_only_member = False
        self.is_learner = False
