"""Fills a ``Plan`` by reading the store at the plan's revision. Nothing is written.

All functions raise CompactedError or FutureRevisionError if a revision cannot be read.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from enum import StrEnum
from typing import NamedTuple

from msgspec.structs import replace

from revstore import KeyValue
from revstore.client import AsyncClient
from revstore.client.raw import ALL, Span, make_span
from revstore.errors import RevstoreError, UsageError
from revstore.interfaces.plugin_tools import escape
from revstore_commands.ctl.changes.plan import Plan
from revstore_commands.ctl.progress import Progress, no_progress
from revstore_commands.ctl.queries.diff import (
    Difference,
    each_pair,
    is_same,
    join_pairs,
)
from revstore_commands.ctl.queries.reading import intersect
from revstore_commands.ctl.transfer.importer import Existing

PROGRESS_ROWS = 1000
LEASES_CACHED_MAX = 10_000


class State(NamedTuple):
    """A store's keys at one revision."""

    client: AsyncClient
    revision: int


class EndedLeases(StrEnum):
    """The treatment of a key whose wanted version has a lease that no longer exists."""

    SKIP = "skip"
    """Leave the key as it is: that version would have expired."""
    DETACH = "detach"
    """Write it without a lease, so that it never expires."""


class ExistsError(RevstoreError):
    """The destination of a copy or a move has another value or lease."""


def select(name: bytes, is_prefix: bool) -> Span:
    """Return the range of a prefix or of one key. Raises: UsageError."""
    if is_prefix:
        return make_span(None, name, None, None)
    if not name:
        raise UsageError("a key must not be empty")
    return name, name + b"\x00"


async def plan_revert(
    plan: Plan,
    client: AsyncClient,
    spans: Sequence[Span],
    wanted: State,
    leases: EndedLeases = EndedLeases.SKIP,
    progress: Progress = no_progress,
) -> None:
    """Plan to make the ranges equal to ``wanted``, in values and leases."""
    plan.spans = intersect(list(spans), ALL)
    restorer, rows = Restorer(plan, client, leases), 0
    for span in plan.spans:
        olds = each_pair(client, span, plan.revision)
        news = each_pair(wanted.client, span, wanted.revision)
        async with aclosing(join_pairs(olds, news)) as joined:
            async for key, old, new in joined:
                rows = count_row(rows, progress)
                plan.final_count += await restorer.add(key, old, new) is not None


async def plan_delete(
    plan: Plan, client: AsyncClient, span: Span, progress: Progress = no_progress
) -> None:
    """Plan to delete the keys in a range."""
    plan.spans, rows = [span], 0
    async with aclosing(each_pair(client, span, plan.revision)) as pairs:
        async for pair in pairs:
            rows = count_row(rows, progress)
            plan.add(Difference(pair.key, pair, None))


async def plan_copy(
    plan: Plan,
    client: AsyncClient,
    source: bytes,
    destination: bytes,
    *,
    is_prefix: bool,
    move: bool = False,
    existing: Existing = Existing.FAIL,
    progress: Progress = no_progress,
) -> int:
    """Plan to copy or move a key or a prefix; return the number of keys in the source.

    A copy shares its original's lease. A moved key is deleted by the transaction that
    writes its copy, so it is never lost, and never exists twice.

    Raises:
        ExistsError: a destination key differs, and ``existing`` is FAIL.
        UsageError: a copy would be in the source, where a rerun would copy it again.
    """
    span, rows, found = select(source, is_prefix), 0, 0
    plan.spans = [span] if move else []
    plan.source = source
    plan.destination = destination

    async def copies() -> AsyncGenerator[KeyValue, None]:
        async with aclosing(each_pair(client, span, plan.revision)) as pairs:
            async for pair in pairs:
                yield replace(pair, key=destination + pair.key[len(source) :])

    olds = each_pair(client, select(destination, is_prefix), plan.revision)
    async with aclosing(join_pairs(olds, copies())) as joined:
        async for key, old, new in joined:
            rows = count_row(rows, progress)
            if new is None:
                continue
            found += 1
            origin = source + key[len(destination) :]
            _check_copy(
                origin, key, key.startswith(source) if is_prefix else key == source
            )
            if old and not is_same(old, new) and existing is not Existing.OVERWRITE:
                if existing is Existing.FAIL:
                    raise ExistsError(
                        f"'{escape(key)}' already exists with another value or lease"
                    )
                plan.skip(key)
                plan.final_count += move
            elif move:
                removal = Difference(origin, replace(new, key=origin), None)
                plan.add(Difference(key, old, new), removal)
            else:
                plan.add(Difference(key, old, new))
    return found


def _check_copy(origin: bytes, key: bytes, is_in_source: bool) -> None:
    if not key:
        raise UsageError(f"'{escape(origin)}' would become the empty key")
    if is_in_source:
        raise UsageError(
            f"'{escape(origin)}' would become '{escape(key)}', which is in the source; "
            "choose a destination outside it, or end both prefixes with a separator"
        )


def count_row(rows: int, progress: Progress) -> int:
    """Return ``rows`` plus one, and report the progress now and then."""
    if not rows % PROGRESS_ROWS:
        progress("comparing keys", rows)
    return rows + 1


class Restorer:
    """Adds earlier versions to a plan, depending on whether their leases still exist."""

    def __init__(self, plan: Plan, client: AsyncClient, leases: EndedLeases) -> None:
        self._plan, self._client, self._leases = plan, client, leases
        self._known: dict[int, bool] = {}

    async def add(
        self,
        key: bytes,
        old: KeyValue | None,
        new: KeyValue | None,
        is_late: bool = False,
    ) -> KeyValue | None:
        """Plan to replace ``old`` with ``new``; return the pair that the key will have."""
        if new and not is_same(old, new) and not await self._is_live(new.lease):
            if self._leases is EndedLeases.SKIP:
                self._plan.skip(key)
                return old
            new = replace(new, lease=0)
            self._plan.detached_count += not is_same(old, new)
        if not is_same(old, new):
            self._plan.add(Difference(key, old, new), is_late=is_late)
        return new

    async def _is_live(self, lease: int) -> bool:
        if lease and lease not in self._known:
            if len(self._known) >= LEASES_CACHED_MAX:
                self._known.clear()
            self._known[lease] = (await self._client.time_to_live(lease)).ttl_s >= 0
        return not lease or self._known[lease]
