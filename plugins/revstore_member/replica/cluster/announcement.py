"""Publishes a member's attributes, such as its client URLs, in the member list."""

from __future__ import annotations

from collections.abc import Callable

from revstore.common import logs
from revstore.errors import OutdatedError
from revstore.proto import membership_pb2
from revstore.proto.membership_pb2 import ClusterMemberAttrSetRequest as Announcement
from revstore.types import ApplyResult
from revstore_member.replica.damage.log_ids import check_log_not_lost
from revstore_member.replica.replica import Replica
from revstore_member.state.requests import Tag

LOG = logs.get(__name__)


def announce(
    replica: Replica,
    done: Callable[[], None],
    rules: Announcement.Rules = Announcement.UNCHANGED,
) -> None:
    """Publish this member's attributes, if they or the rules change.

    ``done`` is called exactly once, even on failure. If the member turns out to have
    lost its data, it is stopped.
    """
    try:
        check_log_not_lost(replica.cluster, replica.member_id, replica.log_id)
    except OutdatedError as exc:
        replica.fail(exc)
        done()
        return
    is_current = is_announced(replica) and rules == Announcement.UNCHANGED
    if replica.cluster.member(replica.member_id) is None or is_current:
        done()
        return
    publish(replica, lambda _: done(), rules)


def publish(
    replica: Replica,
    done: Callable[[bool], None],
    rules: Announcement.Rules = Announcement.UNCHANGED,
) -> None:
    """Propose this member's attributes, and call ``done`` with whether that worked."""
    request = Announcement(
        member_ID=replica.member_id, member_attributes=_attributes(replica), rules=rules
    )

    def on_result(result: ApplyResult | Exception) -> None:
        if isinstance(result, Exception):
            LOG.warn("failed to publish member attributes", error=f"{result}")
        done(not isinstance(result, Exception))

    replica.proposer.propose_internal(Tag.CLUSTER_MEMBER_ATTR_SET, request, on_result)


def is_announced(replica: Replica) -> bool:
    """Return whether the member list has this member's current attributes."""
    member = replica.cluster.member(replica.member_id)
    return member is not None and member.member_attributes == _attributes(replica)


def _attributes(replica: Replica) -> membership_pb2.Attributes:
    settings = replica.settings
    return membership_pb2.Attributes(
        name=settings.name,
        client_urls=settings.client_urls,
        log_id=replica.log_id,
        compacts_when_full=replica.consent.is_given,
    )
