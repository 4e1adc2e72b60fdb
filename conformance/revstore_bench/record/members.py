"""Records a revstore cluster, whose members sample their calls while they are polled."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from time import monotonic

import msgspec

from revstore.activity.reports import MemberReport, Poll
from revstore.client import AsyncClient
from revstore.errors import RevstoreError
from revstore_bench.record.observation import Observation
from revstore_bench.record.prefixes import UNCOUNTED, count_busy
from revstore_commands.ctl.queries.activity import POLL_TIMEOUT_S, poll_question
from revstore_commands.ctl.queries.each_member import ActivityUnsupported, EachMember
from revstore_library.client.shared_files import SHARED_SCHEME
from revstore_member.api.recording.samples import MemberSamples, StoreFacts

INTERVAL_S = 1.0
UNSUPPORTED = "does not sample its calls, as etcd and revstore 0.6 do not"


async def observe_members(client: AsyncClient, seconds: float) -> Observation:
    """Return the calls that all members serve during this time.

    Raises:
        ActivityUnsupported: the server does not sample its calls; etcd does not.
        ApiError: the user does not have the root role.
        Unavailable: no member responds.
    """
    poll = Poll(viewer="", interval_s=INTERVAL_S, limit=1, records=True)
    question = poll_question(poll, POLL_TIMEOUT_S)
    last = poll_question(Poll(viewer="", limit=1), POLL_TIMEOUT_S)
    members = EachMember(client, cluster=True, unsupported=UNSUPPORTED, last=last)
    seen = Observation()
    stores: dict[str, StoreFacts] = {}
    async with aclosing(members):
        await members.ask(question)
        members.raise_unless_any_responded()
        if not _collect(members, seen, stores):
            raise ActivityUnsupported(f"{client.endpoints[0]} {UNSUPPORTED}")
        started_at = monotonic()
        while seen.seconds < seconds:
            await pause(min(INTERVAL_S, seconds - seen.seconds))
            seen.seconds = monotonic() - started_at
            await members.ask(question)
            _collect(members, seen, stores)
    # Only now, or the counts would be among the samples.
    try:
        seen.prefix_keys = await count_busy(client, seen.samples)
    except RevstoreError:
        seen.note(UNCOUNTED)
    if not all(store.backend for store in stores.values()):
        seen.note("A member's release is too old to report the prefixes of its calls.")
    if len(stores) > 1:
        seen.note(f"These are the calls to {len(stores)} members, added up.")
    if client.endpoints[0].startswith(SHARED_SCHEME):
        seen.note("Of a shared store, only the calls through its socket are seen.")
    return seen


async def pause(seconds: float) -> None:
    await asyncio.sleep(seconds)


def _collect(
    members: EachMember[MemberReport], seen: Observation, stores: dict[str, StoreFacts]
) -> bool:
    """Take in the members' last reports; return whether any had samples to give."""
    reports, states = members.outcomes()
    recorded = {r.member_id: r.recorded for r in reports.values() if r.recorded}
    if len(recorded) < len(states):
        seen.note("Not every member reported all the time, so some calls are missing.")
    for member_id, fields in recorded.items():
        report = msgspec.convert(fields, MemberSamples)
        seen.add(report.samples)
        stores[member_id] = report.store
    if recorded:
        newest = max(stores.values(), key=lambda store: store.revision)
        # Only the leader counts renewals, and that may be another one by now.
        renewals = sum(store.renewals for store in stores.values())
        seen.states.append(msgspec.structs.replace(newest, renewals=renewals))
    return bool(recorded)
