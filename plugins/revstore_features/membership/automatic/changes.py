"""The leader's side of ``--auto-membership``: checks a requested change, and makes it.

A process asks the leader to add, promote or remove a member by sending a ``Proposal`` to
its peer URL. The response says only whether the change was refused at once. The
requester sees the result in the member list, at its next query.

A ``Report`` is a process's description of itself. It has the process's
``--initial-cluster`` and, as ``seats``, its member list.

The first row that matches applies:

    finding                                          the change is
    -----------------------------------------------  -----------------------------
    this member is not the leader                    refused
    the member list has changed since the request    refused
    it has a URL that may not join (``admission``)   refused
    it is a promotion, without ``may_promote``       refused
    it concerns the leader itself                    put off: the leader hands over
    otherwise                                        proposed to Raft
"""

from __future__ import annotations

from collections.abc import Collection

from revstore import errors
from revstore.common import logs
from revstore.errors import ApiError
from revstore_features.membership.automatic import admission, change_log
from revstore_features.membership.automatic.messages import Proposal, Report
from revstore_member.replica.replica import Replica
from revstore_member.state.requests import MemberChangeKind

LOG = logs.get(__name__)


class ChangeHandler:
    """Handles the proposals that arrive at a running member."""

    def __init__(self, replica: Replica, *, verifies_peers: bool) -> None:
        """With ``verifies_peers``, every requester has shown a peer certificate."""
        self._replica = replica
        self._verifies_peers = verifies_peers
        self._member_reports: list[Report] = []
        """The other members' reports. Each has its sender's ``--initial-cluster``."""
        self._logged_urls: list[str] = []
        """The URLs of the last refusal that was logged."""
        self._needs_reports = False

    def take_need_for_reports(self) -> bool:
        """Return whether a URL has been refused since the last call.

        Another member may have been restarted with that URL in its
        ``--initial-cluster``. So the caller then asks the members, and passes the
        result to ``set_member_reports``, in time for the requester's next attempt.
        """
        needs_reports = self._needs_reports
        self._needs_reports = False
        return needs_reports

    def set_member_reports(self, reports: list[Report]) -> None:
        """Also admit the URLs in these members' ``--initial-cluster``."""
        self._member_reports = reports

    def handle(self, own: Report, proposal: Proposal, *, may_promote: bool) -> str:
        """Begin a change, or return the reason against it. ``own`` is our report.

        ``may_promote`` is False while the leader's archive, its continuous backup, still
        describes a store with one member. If the leader lost its disk then, it would
        restore that backup as a second cluster, beside the voters that we had promoted.
        """
        change = proposal.change
        if not own.is_leader:
            return errors.NOT_LEADER.message
        # Say that D is down, and B and C each ask to leave A, B, C and D. Either removal
        # keeps a quorum, but both together would leave only A and D. So once the first
        # is made, the second requester must check again, with the new member list.
        if proposal.seats != own.seats:
            return "the member list has changed"
        # Check every kind of change, not only additions: any of them can carry URLs.
        if refusal := self._check_urls(own, change.peer_urls):
            return refusal
        if change.kind == MemberChangeKind.PROMOTE and not may_promote:
            return "its archive does not show yet that it has peers"
        return self._begin(own, proposal)

    def _begin(self, own: Report, proposal: Proposal) -> str:
        """Return the error of a change that fails at once, or an empty string."""
        membership = self._replica.membership
        change = proposal.change
        # A change that fails at once calls back before this method returns. Any other
        # result arrives too late for the response.
        results: list[ApiError | None] = []
        if change.member_id == own.member_id:
            # Hand over first, so that the removal causes no election timeout. The
            # requester then asks the new leader.
            membership.transfer(proposal.successor, results.append)
        else:
            log = change_log.make_logger(self._replica, change)

            def finish(error: ApiError | None) -> None:
                results.append(error)
                log(error)

            membership.change(change, finish)
        return "".join(error.message for error in results if error is not None)

    def _check_urls(self, own: Report, urls: Collection[str]) -> str:
        """Return the reason against sending data to these URLs, if any."""
        # A new member receives all data. If passwords protect that, and no certificate
        # vouches for the requester, some member's --initial-cluster must have its URLs.
        if self._verifies_peers or not self._replica.auth.enabled:
            return ""
        unlisted = admission.unlisted_urls(urls, [own, *self._member_reports])
        if not unlisted:
            return ""
        self._needs_reports = True
        if unlisted != self._logged_urls:  # The requester tries again and again.
            self._logged_urls = unlisted
            LOG.warn("refused a process that asked to join", unlisted_urls=unlisted)
        return admission.describe_refusal(urls)
