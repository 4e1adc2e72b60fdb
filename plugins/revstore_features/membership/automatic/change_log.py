"""Logs each membership change that ``--auto-membership`` makes, and its requester.

These requests arrive at the peer port, so the security log of the client port does not
see them. Like that log, this one leaves out changes that have certainly failed. They
have no effect, and would fill the log, because a requester tries again each time that
it polls its peers. Only one refusal concerns security: a process asks to join at a URL
that is not allowed. The module ``changes`` logs that.
"""

from __future__ import annotations

from collections.abc import Callable

from revstore import errors
from revstore.common import logs
from revstore.common.question_sender import QUESTION_SENDER
from revstore.errors import ApiError
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.request_text import show_name
from revstore_member.state.requests import MemberChange, MemberChangeKind

# Use the logger and the messages of the client port, so that one filter finds both.
LOG = logs.get("revstore_features.security")
MESSAGES = {
    MemberChangeKind.ADD: "requested a new member",
    MemberChangeKind.REMOVE: "requested the removal of a member",
    MemberChangeKind.UPDATE: "requested new peer URLs for a member",
    MemberChangeKind.PROMOTE: "requested the promotion of a member",
}


def make_logger(
    replica: Replica, change: MemberChange
) -> Callable[[ApiError | None], None]:
    """Return a function that logs a change's outcome.

    Call this while the request is being handled: only then is its sender known.
    """
    sender = QUESTION_SENDER.get()
    fields = {"remote": show_name(sender.address), "user": "", "port": "peer"}
    if sender.common_name:
        fields["certificate"] = show_name(sender.common_name)
    if change.member_id:
        fields["member"] = f"{change.member_id:x}"

    def log(error: ApiError | None) -> None:
        if error is None:
            LOG.info(MESSAGES[change.kind], **fields | _find_urls(replica, change))
        elif error in (errors.TIMEOUT, replica.stop_error()):
            # The change may still be committed.
            LOG.warn(
                "an operation has an unknown outcome", error=error.message, **fields
            )

    return log


def _find_urls(replica: Replica, change: MemberChange) -> dict[str, str]:
    """Return log fields with the URLs that a change has stored, and their member's ID.

    A request to add a member has no ID, so look that up by the URLs.
    """
    for member in replica.members():
        if not set(member.peerURLs).isdisjoint(change.peer_urls):
            urls = show_name(",".join(member.peerURLs))
            return {"member": f"{member.ID:x}", "peer-urls": urls}
    return {}
