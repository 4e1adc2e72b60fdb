"""Plans to take back some revisions, and to keep what all others wrote.

A key is restored only if one of those revisions wrote it last. It then gets the state
that the last other revision left, which may be one between two of those revisions.

Actions can be undone one after another, newest first: if a later action of this user has
put a key back as those revisions left it, the changes in between do not count. Another
client's write always counts, because it may mean that very state.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Container, Iterable, Sequence
from contextlib import aclosing, suppress
from typing import NamedTuple

from revstore import KeyValue
from revstore.client import AsyncClient
from revstore.client.raw import ALL, Span
from revstore.errors import ApiError, ConfigError
from revstore_commands.ctl.changes.footprints import Footprints, read_footprints
from revstore_commands.ctl.changes.plan import Plan
from revstore_commands.ctl.changes.planning import EndedLeases, Restorer, count_row
from revstore_commands.ctl.changes.receipt import ActionReceipt
from revstore_commands.ctl.changes.receipts import Receipts
from revstore_commands.ctl.progress import Progress, no_progress
from revstore_commands.ctl.queries.diff import each_pair, is_same
from revstore_commands.ctl.queries.reading import OPEN_END, intersect


class Undone(NamedTuple):
    """The revisions to take back: those after ``after``, within the last two limits."""

    after: int
    receipts: Receipts
    """The user's actions, some of which may have followed."""
    until: int = 0
    receipt: ActionReceipt | None = None


async def plan_undo(
    plan: Plan,
    client: AsyncClient,
    spans: Sequence[Span],
    undone: Undone,
    leases: EndedLeases = EndedLeases.SKIP,
    progress: Progress = no_progress,
) -> None:
    """Plan to take back some revisions within the ranges.

    Raises:
        CompactedError, FutureRevisionError: a revision cannot be read.
        ConfigError: the receipt is from another store.
    """
    spans = intersect(list(spans), ALL)
    after, receipts, until, receipt = undone
    after = max(after, receipt.before) if receipt else after
    for revision in (after, until):
        await client.count(spans[0][0], revision=revision)
    history = read_footprints(
        client, receipt.spans if receipt else spans, after, plan.revision, progress
    )
    async with history as footprints:
        window = range(after + 1, (until or plan.revision) + 1)
        own = _find_revisions(receipt, footprints, window) if receipt else window
        later = set[int]()
        for other in receipts.read_all():
            if _follows(other, spans, after, own):
                later |= await _confirm_revisions(client, other, after, plan.revision)
        undo = _Undo(plan, client, after, own, later, Restorer(plan, client, leases))
        for span in spans:
            await undo.add_span(span, footprints, progress)


def _follows(
    receipt: ActionReceipt, spans: Sequence[Span], after: int, own: Container[int]
) -> bool:
    """Return whether a receipt is of another action that may have changed the ranges."""
    revisions = (sent.revision for sent in receipt.transactions)
    is_later = any(revision > after and revision not in own for revision in revisions)
    return is_later and any(intersect(receipt.spans, span) for span in spans)


async def _confirm_revisions(
    client: AsyncClient, receipt: ActionReceipt, after: int, last: int
) -> set[int]:
    """Return the revisions of a receipt that this store's history confirms."""
    after = max(after, receipt.before)
    last = min(last, receipt.last or last)
    # The receipt may be from another store, or about keys that this user cannot read.
    with suppress(ApiError, ConfigError):
        async with read_footprints(client, receipt.spans, after, last) as footprints:
            return _find_revisions(receipt, footprints, range(after + 1, last + 1))
    return set()


def _find_revisions(
    receipt: ActionReceipt, footprints: Footprints, window: range
) -> set[int]:
    found = set()
    for sent in receipt.transactions:
        if not sent.revision:
            found.add(footprints.find(sent.footprint, sent.after))
        elif sent.revision < window.start:
            continue
        elif footprints.at(sent.revision) == sent.footprint:
            found.add(sent.revision)
        else:
            raise ConfigError(
                f"revision {sent.revision} is not the one in the receipt; connect to the "
                "store that was changed, which must not have been restored since"
            )
    return {revision for revision in found if revision in window}


class _Undo:
    def __init__(
        self,
        plan: Plan,
        client: AsyncClient,
        after: int,
        own: Container[int],
        later: Container[int],
        restorer: Restorer,
    ) -> None:
        self._plan, self._client, self._restorer = plan, client, restorer
        self._after, self._own, self._later = after, own, later

    async def add_span(
        self, span: Span, footprints: Footprints, progress: Progress
    ) -> None:
        earlier = _Lookup(each_pair(self._client, span, self._after))
        present = _Lookup(each_pair(self._client, span, self._plan.revision))
        rows = 0
        async with aclosing(earlier), aclosing(present):
            for key, changes in footprints.by_key():
                rows = count_row(rows, progress)
                source, is_last = self._trace(changes)
                if not source or not _contains(span, key):
                    continue
                if source == self._after:
                    wanted = await earlier.find(key)
                else:
                    wanted = await self._client.get(key, revision=source)
                now = await present.find(key)
                if is_last:
                    # Deletions wait, so that an unfinished undo of a move loses no value.
                    await self._restorer.add(key, now, wanted, is_late=wanted is None)
                elif not is_same(now, wanted):
                    self._plan.skip_later(key)

    def _trace(self, changes: Iterable[tuple[int, int]]) -> tuple[int, bool]:
        """Return the revision to restore a key from, and True if no other change counts.

        The revision is 0 if none of the key's changes is to be taken back.
        """
        source, other, is_last = 0, self._after, False
        left = None
        for revision, state in changes:
            if revision in self._own:
                source = source if is_last else other
                left, is_last = state, True
            else:
                other = revision
                is_last = revision in self._later and state == left
        return source, is_last


class _Lookup:
    """Finds ascending keys in a sorted stream."""

    def __init__(self, pairs: AsyncGenerator[KeyValue, None]) -> None:
        self._pairs = pairs
        self._next: KeyValue | None = None

    async def find(self, key: bytes) -> KeyValue | None:
        while self._next is None or self._next.key < key:
            self._next = await anext(self._pairs, None)
            if self._next is None:
                return None
        return self._next if self._next.key == key else None

    async def aclose(self) -> None:
        await self._pairs.aclose()


def _contains(span: Span, key: bytes) -> bool:
    return span[0] <= key and (span[1] == OPEN_END or key < span[1])
