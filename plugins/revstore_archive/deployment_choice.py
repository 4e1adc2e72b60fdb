"""Chooses whose data a restore gets, if several clusters have written to one archive.

Each store's backup is a *timeline*, made of ``Span``s. The newest is no safe choice:

1. Production runs with ``--initial-cluster-token prod``, and archives.
2. To test the backup, someone restores it with the token "test". That store archives to
   the same URL, in a newer timeline, and takes test writes.
3. Production loses its disk. The newest timeline would give it the test's data.

So each timeline records its *deployment*: the cluster token and the members' URLs. A
restore compares those with the ones that the restored store will have, "ours". It uses
the first of these groups that has the requested revision or time, the *target*:

1. The timelines with our token.
2. The timelines that were written at our peer URLs, in case our token has changed.
3. All timelines. If those that reached the target are from several deployments, the
   restore lists them and fails.

``selection.py`` then picks a single span from that group.

A timeline from an older release is *unrecorded*: it names no deployment. It counts as
ours if the member list in its data has one of our client URLs.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator
from contextlib import suppress

from google.protobuf.message import DecodeError

from revstore.errors import ConfigError
from revstore.interfaces.listener import Deployment
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore_archive.catalog import Span
from revstore_archive.deployments import deployments_of, shares_peer_url
from revstore_archive.headers import SegmentHeader
from revstore_archive.objects import Archive, DamagedObjectError
from revstore_archive.options import Target
from revstore_archive.reader import SpanReader
from revstore_archive.selection import choices, has_target, reaches

CLIENT_URLS = re.compile(rb'"clientURLs": ?(\[[^\]]*\])')
"""Finds members' records in a full backup's raw bytes, without opening the file."""
RECORD_BYTES_MAX = 4096
"""A backup is downloaded in parts. This much of each is searched again with the next,
in case a member's record straddles the two.
"""
SEVERAL = "the archive has timelines of several deployments"


def spans_for(
    archive: Archive, spans: list[Span], deployment: Deployment | None, target: Target
) -> list[Span]:
    """Return the spans that a restore may use, by rules 1 to 3 above.

    ``deployment`` is the one to restore for. If it is None, only rule 3 applies.

    Raises:
        ConfigError: any of several stores may be the one that is meant.
        StorageError: the bucket cannot be read.
    """
    if not any(deployments_of(spans).values()):
        return spans  # All timelines are unrecorded.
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


def deployment_warnings(spans: list[Span]) -> list[str]:
    """Return a warning if a restore would have to name its deployment or timeline."""
    return [SEVERAL] if len(_distinct_tokens(spans)) > 1 else []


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
    """Yield the timelines with our token (rule 1), then those at our URLs (rule 2)."""
    by_timeline = deployments_of(spans)
    recorded = {name: owner for name, owner in by_timeline.items() if owner}
    unrecorded = by_timeline.keys() - recorded.keys()

    def own_unrecorded(after: str = "") -> set[str]:
        """Return our unrecorded timelines that are newer than timeline ``after``."""
        # Each timeline's last span with a full backup, or damage that may hide one.
        last_spans = {
            span.timeline: span for span in spans if span.bases or span.problems
        }
        return {
            name
            for name in unrecorded & last_spans.keys()
            if name > after and _has_member(archive, last_spans[name], deployment)
        }

    own = {name for name, owner in recorded.items() if owner.token == deployment.token}
    if own:
        # An older release records no deployment. So after a downgrade, our newest
        # timeline can be unrecorded. Timelines' names sort from oldest to newest.
        yield own | own_unrecorded(after=max(own))
    at_own_urls = {
        name for name, owner in recorded.items() if shares_peer_url(owner, deployment)
    }
    yield at_own_urls | own_unrecorded()


def _has_member(archive: Archive, span: Span, deployment: Deployment) -> bool:
    """Return whether a span's data has a member at a deployment's client URLs."""
    try:
        if span.bases:
            found = _client_urls(SpanReader(archive, span, span.bases[-1]))
            return any(url in deployment.client_urls for url in found)
    except ConfigError:  # It is encrypted with another key, so it is not ours.
        return False
    except DamagedObjectError:
        pass
    # The span is damaged, so we cannot tell. Count it as ours: the restore then reports
    # the damage, instead of silently taking an older timeline.
    return True


def _client_urls(reader: SpanReader) -> Iterator[str]:
    """Yield the URLs that members have published, in a full backup or after it."""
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
    """Raise ConfigError if the newest store ran elsewhere, and an older one ran here.

    Two timelines have our token. The older was written at our peer URL, 10.0.0.1, and
    the newer at 10.0.0.9, by a store that was created or restored there. That may be a
    drill that was given production's token, or production's replacement. Only the user
    knows which.
    """
    candidates = [
        (s.timeline, s.last) for s in spans if s.last and _may_be_meant(s, target)
    ]
    urls = set(deployment.peer_urls)
    written_here = [
        (timeline, header)
        for timeline, header in candidates
        if header.deployment and urls.intersection(header.deployment.peer_urls)
    ]
    if not written_here:
        return
    own_name, own = written_here[-1]
    newest_name, newest = candidates[-1]
    # ``store_ids`` are random IDs in the members' logs, which a restore does not keep.
    # Shared ones mean that the disks have moved or were copied. ``families.py`` deals
    # with that case.
    is_same_store = own_name == newest_name or own.store_ids & newest.store_ids
    # An unrecorded timeline does not say where it ran.
    if newest.deployment and not is_same_store:
        problem = (
            "a newer store with this token has run at other peer URLs, as drills do"
        )
        raise choices(problem, spans, {own_name, newest_name})


def _check_one_deployment(
    archive: Archive, spans: list[Span], target: Target, problem: str
) -> None:
    """Raise ConfigError if several deployments have reached the target (rule 3)."""
    candidates = [span for span in spans if _may_be_meant(span, target)]
    has_several_tokens = len(_distinct_tokens(candidates)) > 1
    if has_several_tokens or _has_unrecorded_deployment(archive, candidates):
        raise choices(problem, spans, {span.timeline for span in candidates})


def _has_unrecorded_deployment(archive: Archive, spans: list[Span]) -> bool:
    """Return whether the newest unrecorded timeline may be a further deployment's.

    It may be if it shares no client URL with a recorded deployment, or is unreadable.
    """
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
    if not urls:  # An embedded store publishes none, so nothing shows a difference.
        return False
    return not any(urls.intersection(owner.client_urls) for owner in recorded)


def _may_be_meant(span: Span, target: Target) -> bool:
    """Return whether a span's store reached the target, and did not start after it.

    The user asks for revision 70. Production had it, but now keeps only 80 to 100. A
    test store still has its own revision 70. Production must count all the same, or the
    restore would silently take the test's data.
    """
    # A restored store's own history begins at the revision that it was restored to.
    inherited = span.last.origin.revision if span.last else 0
    starts_later = target.revision is not None and inherited > target.revision
    return reaches(span, target) and not starts_later


def _distinct_tokens(spans: list[Span]) -> set[str]:
    """Return one token per deployment. A store that changed its token counts once."""
    tokens: set[str] = set()
    newest: dict[str, SegmentHeader] = {}  # The last header so far with each token.
    for header in (span.last for span in spans if span.last):
        if (owner := header.deployment) is None:
            continue
        # Drop the tokens that this store had before.
        tokens -= {token for token, old in newest.items() if _is_renamed(old, header)}
        tokens.add(owner.token)
        newest[owner.token] = header
    return tokens


def _is_renamed(old: SegmentHeader, new: SegmentHeader) -> bool:
    """Return whether two headers are from one store, which has only changed its token.

    A restored store would have other random IDs, and a copy of the disk other URLs.
    """
    assert old.deployment is not None
    assert new.deployment is not None
    is_same_store = bool(old.store_ids & new.store_ids)
    return is_same_store and shares_peer_url(old.deployment, new.deployment)
