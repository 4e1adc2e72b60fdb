"""Keeps deployments that share an archive apart, such as production and a drill.

A timeline belongs to the deployment that its last segment records. Releases before 0.6
record none; such a timeline belongs to the members at the URLs that its data names.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator
from contextlib import suppress

from google.protobuf.message import DecodeError
from msgspec.structs import replace

from revstore.errors import ConfigError
from revstore.interfaces.listener import (
    DEFAULT_PEER_URL,
    DEFAULT_TOKEN,
    Deployment,
    Feed,
)
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore_archive.catalog import Span, Tail
from revstore_archive.objects import Archive, DamagedObjectError, SegmentHeader
from revstore_archive.options import Target
from revstore_archive.reader import SpanReader
from revstore_archive.selection import choices, deployments_of, has_target, reaches

CLIENT_URLS = re.compile(rb'"clientURLs": ?(\[[^\]]*\])')
"""Part of a member's record in a base backup."""
RECORD_BYTES_MAX = 4096
SEVERAL = "the archive has timelines of several deployments"


def may_continue(feed: Feed, last: SegmentHeader) -> bool:
    """Return whether a member may add to, merge and prune the timeline of a segment."""
    token = feed.deployment.token
    if last.deployment is None:
        return not feed.has_moved()
    if last.deployment.token == token:
        return True
    # A member that joins a cluster needs no token, so it often has none.
    is_joiner = token == DEFAULT_TOKEN and feed.has_local_log and feed.has_peers()
    # A copy that has become a cluster of its own lists none of the owner's members.
    has_owner = not feed.listed_urls().isdisjoint(last.deployment.peer_urls)
    return is_joiner and has_owner and not feed.has_moved()


def deployment_to_record(feed: Feed, previous: SegmentHeader | None) -> Deployment:
    """Return the deployment that a member records in the segment after another."""
    owner = previous.deployment if previous else None
    if owner is None or owner.token == feed.deployment.token:
        owner = feed.deployment
    # The flags do not name the members that were added later.
    listed = () if feed.has_moved() else feed.listed_urls()
    return replace(owner, peer_urls=tuple(sorted({*owner.peer_urls, *listed})))


def spans_for(
    archive: Archive, spans: list[Span], deployment: Deployment | None, target: Target
) -> list[Span]:
    """Return the spans among which a restore chooses, for a deployment or for none.

    Raises:
        ConfigError: any of several stores may be the one that is meant.
        StorageError: the bucket cannot be read.
    """
    if not any(deployments_of(spans).values()):
        return spans
    problem = SEVERAL
    if deployment is not None:
        for timelines in _own_timelines(archive, spans, deployment):
            own = [span for span in spans if span.timeline in timelines]
            if any(has_target(span, target) for span in own):
                _check_one_place(own, deployment, target)
                return own
        problem = (
            f"the archive has no timeline of deployment {deployment.token!r} for this "
            "restore, but timelines of several others"
        )
    _check_one_deployment(archive, spans, target, problem)
    return spans


def own_spans(spans: list[Span], deployment: Deployment) -> list[Span]:
    """Return the spans that are not known to be another deployment's."""
    if deployment.token == DEFAULT_TOKEN:
        return spans  # A restart needs no token, so the flag may have been removed.
    by_timeline = deployments_of(spans)
    return [
        span
        for span in spans
        if (owner := by_timeline[span.timeline]) is None
        or owner.token == deployment.token
        or shares_peer_url(owner, deployment)
    ]


def own_tails(feed: Feed, tails: list[Tail]) -> list[Tail]:
    """Return the timelines that a member's data must not be behind."""
    former = _former_timelines(feed, tails)
    return [t for t in tails if t.timeline in former or may_continue(feed, t.header)]


def _former_timelines(feed: Feed, tails: list[Tail]) -> set[str]:
    """Return what a store has archived under a token that its flags now leave out.

    A restart needs no token, so its absence does not make a member a copy.
    """
    has_new_url = feed.has_moved() and DEFAULT_PEER_URL not in feed.deployment.peer_urls
    if has_new_url or feed.deployment.token != DEFAULT_TOKEN:
        return set()
    tokens: dict[str, str] = {}
    for tail in tails:
        owner = tail.header.deployment
        is_local = owner is None or feed.listed_urls().intersection(owner.peer_urls)
        if is_local and tail.header.store_ids & feed.store_ids():
            tokens[tail.timeline] = owner.token if owner else DEFAULT_TOKEN
    # With several tokens, one may be a copy's, which must not stop the original.
    return set(tokens) if len(set(tokens.values())) == 1 else set()


def deployment_warnings(spans: list[Span]) -> list[str]:
    """Return a warning if a restore would have to name its deployment or timeline."""
    return [SEVERAL] if len(_rivals(spans)) > 1 else []


def other_deployments(spans: list[Span], chosen: str) -> str:
    """Return a warning if a restored timeline may not be the one that was meant."""
    recorded = {
        name: owner.token for name, owner in deployments_of(spans).items() if owner
    }
    others = {
        n: token for n, token in recorded.items() if token != recorded.get(chosen)
    }
    if not others:
        return ""
    newest = max(others)
    return (
        f"restored {_describe(chosen, recorded.get(chosen))}, but the archive also has "
        f"{_describe(newest, others[newest])}; if that one has the data that you need, "
        "restore it by its ID"
    )


def _describe(timeline: str, token: str | None) -> str:
    return f"timeline {timeline}" + (f" of deployment {token!r}" if token else "")


def _own_timelines(
    archive: Archive, spans: list[Span], deployment: Deployment
) -> Iterator[set[str]]:
    """Yield the timelines with a deployment's token, and then those at its URLs."""
    by_timeline = deployments_of(spans)
    recorded = {name: owner for name, owner in by_timeline.items() if owner}
    unrecorded = by_timeline.keys() - recorded.keys()

    def unrecorded_after(timeline: str) -> set[str]:
        last_spans = {
            span.timeline: span for span in spans if span.bases or span.problems
        }
        return {
            name
            for name in unrecorded & last_spans.keys()
            if name > timeline and _has_member(archive, last_spans[name], deployment)
        }

    if own := {n for n, owner in recorded.items() if owner.token == deployment.token}:
        # After a downgrade, a deployment's newest segments record nothing.
        yield own | unrecorded_after(max(own))
    in_place = {
        n for n, owner in recorded.items() if shares_peer_url(owner, deployment)
    }
    yield in_place | unrecorded_after("")


def shares_peer_url(first: Deployment, second: Deployment) -> bool:
    """Two deployments with the same peer URL cannot have run side by side.

    The default URL is no such place, because every machine has it.
    """
    return bool(set(first.peer_urls) & set(second.peer_urls) - {DEFAULT_PEER_URL})


def _has_member(archive: Archive, span: Span, deployment: Deployment) -> bool:
    """Return whether a span's data has a member at a deployment's client URLs."""
    try:
        if span.bases:
            found = _client_urls(SpanReader(archive, span, span.bases[-1]))
            return any(url in deployment.client_urls for url in found)
    except ConfigError:  # It has another key.
        return False
    except DamagedObjectError:
        pass
    return True  # Damage must be reported, not bypassed with older data.


def _client_urls(reader: SpanReader) -> Iterator[str]:
    """Yield the URLs that members have published, in a base backup or after it."""
    previous = b""
    for part in reader.parts():
        for urls in CLIENT_URLS.findall(previous[-RECORD_BYTES_MAX:] + part):
            with suppress(ValueError):  # A user's value can match too.
                yield from json.loads(urls)
        previous = part
    for _, body in reader.segments():
        for data in body.requests:
            yield from _published_urls(data)


def _published_urls(data: bytes) -> Collection[str]:
    try:
        request = InternalRaftRequest.FromString(data)
    except DecodeError:
        return ()
    return request.cluster_member_attr_set.member_attributes.client_urls


def _check_one_place(spans: list[Span], deployment: Deployment, target: Target) -> None:
    """Refuse a store from other URLs if an older one has run at the deployment's own.

    The newer one may be a drill that had no token of its own.
    """
    fitting = [(s.timeline, s.last) for s in spans if s.last and _fits(s, target)]
    urls = set(deployment.peer_urls)
    local = [
        (timeline, header)
        for timeline, header in fitting
        if header.deployment and urls.intersection(header.deployment.peer_urls)
    ]
    if not local:
        return
    (own_name, own), (newest_name, newest) = local[-1], fitting[-1]
    is_same_store = own_name == newest_name or own.store_ids & newest.store_ids
    if newest.deployment and not is_same_store:
        problem = (
            "a newer store with this token has run at other peer URLs, as drills do"
        )
        raise choices(problem, spans, {own_name, newest_name})


def _check_one_deployment(
    archive: Archive, spans: list[Span], target: Target, problem: str
) -> None:
    """Refuse to choose, because a drill looks like a takeover of an idle store."""
    fitting = [span for span in spans if _fits(span, target)]
    if len(_rivals(fitting)) > 1 or _has_unrecorded_rival(archive, fitting):
        raise choices(problem, spans, {span.timeline for span in fitting})


def _has_unrecorded_rival(archive: Archive, spans: list[Span]) -> bool:
    """Return whether the newest timeline without an owner ran at other URLs."""
    by_timeline = deployments_of(spans)
    recorded = [owner for owner in by_timeline.values() if owner]
    unrecorded = [s for s in spans if s.bases and not by_timeline[s.timeline]]
    if not (recorded and unrecorded):
        return False
    span = unrecorded[-1]
    try:
        urls = set(_client_urls(SpanReader(archive, span, span.bases[-1])))
    except (ConfigError, DamagedObjectError):  # It has another key, or is damaged.
        return True
    # An embedded store publishes no URLs.
    return bool(urls) and not any(urls.intersection(o.client_urls) for o in recorded)


def _fits(span: Span, target: Target) -> bool:
    """Return whether a span's own store has passed through the target."""
    first = span.last.origin.revision if span.last else 0
    starts_later = target.revision is not None and first > target.revision
    return reaches(span, target) and not starts_later


def _rivals(spans: list[Span]) -> set[str]:
    """Return the tokens, except those that a store has exchanged for another."""
    tokens: set[str] = set()
    newest: dict[str, SegmentHeader] = {}
    for header in (span.last for span in spans if span.last):
        if (owner := header.deployment) is None:
            continue
        tokens -= {token for token, old in newest.items() if _is_renamed(old, header)}
        tokens.add(owner.token)
        newest[owner.token] = header
    return tokens


def _is_renamed(old: SegmentHeader, new: SegmentHeader) -> bool:
    """A restored store has other IDs, and a copy of the disk has other URLs."""
    assert old.deployment is not None
    assert new.deployment is not None
    is_same_store = bool(old.store_ids & new.store_ids)
    return is_same_store and shares_peer_url(old.deployment, new.deployment)
