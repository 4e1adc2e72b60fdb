"""Keeps a copy of a store from writing into the original's backup.

Production has archived up to revision 100. Someone starts staging on a copy of its
disk, and leaves ``--archive`` as it is. Both have the same log, so either could upload
a revision 101. If staging did, a restore of production would have staging's write.

The flags tell the two apart, because they are not on the disk. A *deployment* is one
installation of a store, named by its ``--initial-cluster-token``. A *timeline* is one
store's history in the archive. Each upload records a token and peer URLs, and those in
the last one are the timeline's *owner*. A member does not write to another's timeline.

But etcd needs the token only when a cluster is founded. A member that joins or restarts
often omits the flag, and then has the default token. So the default token may stand for
any deployment, and the functions here then go by peer URLs. The member list on a disk
(``Feed.listed_urls``) is copied with it. If that list has the member at another URL
than its flags do (``Feed.has_moved``), the disk is probably a copy.
"""

from __future__ import annotations

from msgspec.structs import replace

from revstore.interfaces.listener import (
    DEFAULT_PEER_URL,
    DEFAULT_TOKEN,
    Deployment,
    Feed,
)
from revstore_archive.catalog import Span, Tail
from revstore_archive.headers import SegmentHeader


def may_continue(feed: Feed, last: SegmentHeader) -> bool:
    """Return whether this member may write to the timeline whose last upload is given.

    ==========================  ===========  =====================================
    the owner's token           our token    may we write?
    ==========================  ===========  =====================================
    unknown (an older release)  any          yes, unless our disk looks copied
    equal to ours               any          yes
    another                     the default  if we have joined the owner's cluster
    another                     any other    no
    ==========================  ===========  =====================================

    A copy that keeps the original's token passes. Whichever of the two uploads first
    then gets the timeline, and ``log_matching.py`` keeps the other out.
    """
    token, owner = feed.deployment.token, last.deployment
    if owner is None:
        return not feed.has_moved()
    if owner.token == token:
        return True
    return token == DEFAULT_TOKEN and _has_joined(feed, owner)


def _has_joined(feed: Feed, owner: Deployment) -> bool:
    """Return whether this member is in the owner's cluster, without the owner's token.

    Members a and b found a cluster as "prod". Then c is added, and starts without a
    token. When c becomes the leader, it must continue the backup of "prod".
    """
    # Members with an external log, such as PostgreSQL, do not join through Raft.
    is_in_raft_cluster = feed.has_local_log and feed.has_peers()
    # A copy of c's disk must not pass for c. If it has become a cluster of its own, its
    # member list has none of the owner's URLs. If it still has c's list, it has moved.
    lists_owner = not feed.listed_urls().isdisjoint(owner.peer_urls)
    return is_in_raft_cluster and lists_owner and not feed.has_moved()


def deployment_to_record(feed: Feed, previous: SegmentHeader | None) -> Deployment:
    """Return the owner to record in the upload after ``previous``."""
    owner = previous.deployment if previous else None
    # A member that has joined "prod" without a token keeps "prod" as the owner.
    # Otherwise, the members that do have that token could no longer write here.
    if owner is None or owner.token == feed.deployment.token:
        owner = feed.deployment
    # --initial-cluster lacks the members that were added later, so add the member list.
    # A copy must not, or it would record the original's URLs as its own.
    listed = () if feed.has_moved() else feed.listed_urls()
    return replace(owner, peer_urls=tuple(sorted({*owner.peer_urls, *listed})))


def deployments_of(spans: list[Span]) -> dict[str, Deployment | None]:
    """Return each timeline's owner, or None if it is unknown; oldest timeline first.

    A ``Span`` is a section of a timeline. The last one with a readable upload decides.
    """
    found: dict[str, Deployment | None] = {span.timeline: None for span in spans}
    return found | {span.timeline: span.last.deployment for span in spans if span.last}


def own_spans(spans: list[Span], deployment: Deployment) -> list[Span]:
    """Return the parts of the archive that may have the lost data of an empty member.

    Production loses its disk, and restarts with an empty one. If this function misses
    its timeline, it serves an empty store as if nothing had happened. So, unlike in
    ``may_continue``, a timeline counts as ours unless it is clearly another's.
    """
    if deployment.token == DEFAULT_TOKEN:
        # The restart may have omitted the token, so any of the timelines could be ours.
        return spans
    by_timeline = deployments_of(spans)
    return [
        span
        for span in spans
        if (owner := by_timeline[span.timeline]) is None
        or owner.token == deployment.token
        or shares_peer_url(owner, deployment)  # We may have changed our token.
    ]


def own_tails(feed: Feed, tails: list[Tail]) -> list[Tail]:
    """Return the timelines that can show that a starting member's disk is out of date.

    A ``Tail`` is a timeline's last upload. If one of these has writes that the member
    lacks, ``start_check.py`` can stop the member.
    """
    former = _written_under_omitted_token(feed, tails)
    return [t for t in tails if t.timeline in former or may_continue(feed, t.header)]


def _written_under_omitted_token(feed: Feed, tails: list[Tail]) -> set[str]:
    """Return the timelines that this store wrote under a token that it now omits.

    A single member archives up to revision 100 as "prod". Its disk is rolled back to
    revision 80, and it is restarted without a token. By ``may_continue``, the timeline
    of "prod" is now another's. But if the member ignored that timeline, it would serve
    revision 80, and 20 acknowledged writes would be lost without a word.
    """
    if feed.deployment.token != DEFAULT_TOKEN:
        return set()
    # A copy is expected to be behind the original, and may start. But the default URL
    # is no sign of a copy: a restart that omits the token may omit the URL too.
    if feed.has_moved() and DEFAULT_PEER_URL not in feed.deployment.peer_urls:
        return set()
    tokens: dict[str, str] = {}  # By timeline.
    for tail in tails:
        owner = tail.header.deployment
        may_have_run_here = owner is None or bool(
            feed.listed_urls().intersection(owner.peer_urls)
        )
        # Store IDs are random and kept on disk, so only we and our copies have ours.
        if may_have_run_here and tail.header.store_ids & feed.store_ids():
            tokens[tail.timeline] = owner.token if owner else DEFAULT_TOKEN
    # If both "prod" and "staging" have run here, we cannot tell which we are. Staging's
    # writes must not keep production from starting, so neither timeline counts.
    has_one_token = len(set(tokens.values())) == 1
    return set(tokens) if has_one_token else set()


def shares_peer_url(first: Deployment, second: Deployment) -> bool:
    """Return whether two deployments ran in one place, so that one replaced the other.

    The default URL does not count, because every machine has it.
    """
    shared = set(first.peer_urls) & set(second.peer_urls)
    return bool(shared - {DEFAULT_PEER_URL})
