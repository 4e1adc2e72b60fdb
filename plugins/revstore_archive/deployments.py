"""Keeps apart the deployments that share an archive, such as production and a drill.

A *deployment* is one installation of a store, named by its *token*, the value of
``--initial-cluster-token``. A *drill* is a trial restore beside the running original.
A *timeline* is one store's history in the archive. It belongs to the deployment in its
last segment's header, its *owner*. A header from an older release names no owner.

A member that runs on a copy of production's disk could mix its own writes into
production's backup. So a member never writes to another deployment's timeline. The
difficulty is that etcd needs the token only for a cluster's first start, so a member
with the default token may belong to any deployment. Peer URLs then decide: those in its
flags, those in its member list, and the owner's.

Three questions ask which timelines are "ours", and each errs on its own safe side:

- ``may_continue``: may we write there? It is strict, to protect another's backup.
- ``own_spans``: might an empty member have lost data? It is generous, because a wrong
  "no" would start an empty store.
- ``own_tails``: which timelines can show that our disk is stale? Those that we may
  continue, and those that we wrote under a token that our flags now omit.

A ``Span`` is a section of a timeline, a ``Tail`` is a timeline's last segment, and the
``Feed`` describes the running member. ``deployment_choice.py`` has the rules for
restores.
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
    """Return whether a member may write to the timeline that ends with ``last``.

    ``Feed.has_moved`` is the sign of a copied disk: the member's peer URL differs from
    the one in its own member list.
    """
    token, owner = feed.deployment.token, last.deployment
    if owner is None:
        return not feed.has_moved()
    if owner.token == token:
        return True
    # A different token is acceptable in one case. A member that joins a Raft cluster
    # needs no token, so it often has the default one. ``has_local_log`` excludes the
    # members that use an external log, such as PostgreSQL, instead of Raft.
    is_joiner = token == DEFAULT_TOKEN and feed.has_local_log and feed.has_peers()
    # But it must have joined the owner's cluster. A copy that has become a cluster of
    # its own lists none of the owner's members.
    lists_owner = not feed.listed_urls().isdisjoint(owner.peer_urls)
    return is_joiner and lists_owner and not feed.has_moved()


def deployment_to_record(feed: Feed, previous: SegmentHeader | None) -> Deployment:
    """Return the deployment for the header of the segment after ``previous``.

    That is the member's own, unless it has joined without the owner's token (see
    ``may_continue``). Then the timeline keeps its owner.
    """
    owner = previous.deployment if previous else None
    if owner is None or owner.token == feed.deployment.token:
        owner = feed.deployment
    # --initial-cluster does not name the members that were added later, so add those in
    # the member list. On a copied disk, however, that list has the original's members.
    listed = () if feed.has_moved() else feed.listed_urls()
    return replace(owner, peer_urls=tuple(sorted({*owner.peer_urls, *listed})))


def deployments_of(spans: list[Span]) -> dict[str, Deployment | None]:
    """Return each timeline's owner, or None if it names none; oldest timeline first."""
    found: dict[str, Deployment | None] = {span.timeline: None for span in spans}
    # The last span with an intact segment decides.
    return found | {span.timeline: span.last.deployment for span in spans if span.last}


def own_spans(spans: list[Span], deployment: Deployment) -> list[Span]:
    """Return the spans, except those of timelines known to be another deployment's.

    An owner with another token counts as ours if it ran at one of our peer URLs.
    """
    if deployment.token == DEFAULT_TOKEN:
        # A restart may omit the token, so any of the timelines could be ours.
        return spans
    by_timeline = deployments_of(spans)
    return [
        span
        for span in spans
        if (owner := by_timeline[span.timeline]) is None
        or owner.token == deployment.token
        or shares_peer_url(owner, deployment)
    ]


def own_tails(feed: Feed, tails: list[Tail]) -> list[Tail]:
    """Return the tails of the member's own deployment.

    ``start_check.py`` compares a starting member with these, to detect a stale disk.
    """
    former = _former_timelines(feed, tails)
    return [t for t in tails if t.timeline in former or may_continue(feed, t.header)]


def _former_timelines(feed: Feed, tails: list[Tail]) -> set[str]:
    """Return the timelines that a store wrote under a token that its flags now omit.

    Suppose that a store archives as "prod", and is restarted from a stale disk without
    a token, which a restart does not need. ``may_continue`` can then reject the
    timeline of "prod". But the check at startup must still compare the member with that
    timeline, to notice the stale disk.
    """
    if feed.deployment.token != DEFAULT_TOKEN:
        return set()
    # If our flags give another peer URL than our member list, we may be a copy, and
    # those timelines the original's. The default URL is no such sign: a restart that
    # omits the token may omit the URL too.
    if feed.has_moved() and DEFAULT_PEER_URL not in feed.deployment.peer_urls:
        return set()
    # Find the timelines that were written at our peer URLs, by this store or by a copy
    # of its disk. A copy has the same store IDs, the random IDs of the members' logs.
    # A header without an owner has no URLs, so only its store IDs are tested.
    tokens: dict[str, str] = {}  # By timeline.
    for tail in tails:
        owner = tail.header.deployment
        ran_here = owner is None or feed.listed_urls().intersection(owner.peer_urls)
        if ran_here and tail.header.store_ids & feed.store_ids():
            tokens[tail.timeline] = owner.token if owner else DEFAULT_TOKEN
    # With several tokens, we cannot tell which was ours and which a copy's. A copy's
    # newer data must not keep the original from starting, so return no timeline.
    has_one_token = len(set(tokens.values())) == 1
    return set(tokens) if has_one_token else set()


def shares_peer_url(first: Deployment, second: Deployment) -> bool:
    """Return whether two deployments ran in one place, so that one replaced the other.

    The default URL does not count, because every machine has it.
    """
    shared = set(first.peer_urls) & set(second.peer_urls)
    return bool(shared - {DEFAULT_PEER_URL})
