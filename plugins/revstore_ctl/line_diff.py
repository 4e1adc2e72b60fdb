"""Compares two texts line by line, in time that is about linear in their size.

The shortest diff is searched as in Myers, "An O(ND) Difference Algorithm and Its
Variations". If that takes too many steps, the texts are split at lines that are unique
in both, as in patience diff, and a part that is still too hard is shown as replaced.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise

CONTEXT_LINES = 3
STEPS_MAX = 500_000
"""The limit of a search, in addition to one step for each line."""

_Pair = tuple[int, int]
"""An index in the old lines, and one in the new."""
_Change = tuple[range, range]
"""The indexes of removed lines, and of the lines that replace them."""


def diff_texts(old: str, new: str) -> list[str]:
    """Return a unified diff without its file header."""
    before, after = (text.split("\n") if text else [] for text in (old, new))
    if before[-1:] in ([], [""]) and after[-1:] in ([], [""]):
        before, after = before[:-1], after[:-1]  # Both end in a line feed.
    hunks: list[list[_Change]] = []
    for change in _changes(before, after):
        if not hunks or change[0].start - hunks[-1][-1][0].stop > 2 * CONTEXT_LINES:
            hunks.append([])
        hunks[-1].append(change)
    return [line for hunk in hunks for line in _format(hunk, before, after)]


def common_start(old: Sequence[str], new: Sequence[str]) -> int:
    """Return the number of lines or characters with which both start."""
    pairs = enumerate(zip(old, new, strict=False))
    return next((at for at, (a, b) in pairs if a != b), min(len(old), len(new)))


def _format(hunk: list[_Change], old: list[str], new: list[str]) -> Iterator[str]:
    lead = min(CONTEXT_LINES, hunk[0][0].start)
    trail = min(CONTEXT_LINES, len(old) - hunk[-1][0].stop)
    old_span, new_span = (
        range(first.start - lead, last.stop + trail)
        for first, last in zip(hunk[0], hunk[-1], strict=True)
    )
    yield f"@@ -{_format_span(old_span)} +{_format_span(new_span)} @@"
    at = old_span.start
    for removed, added in hunk:
        yield from (f" {line}" for line in old[at : removed.start])
        yield from (f"-{old[index]}" for index in removed)
        yield from (f"+{new[index]}" for index in added)
        at = removed.stop
    yield from (f" {line}" for line in old[at : old_span.stop])


def _format_span(span: range) -> str:
    first = span.start + bool(span)
    return str(first) if len(span) == 1 else f"{first},{len(span)}"


def _changes(old: list[str], new: list[str]) -> Iterator[_Change]:
    start = common_start(old, new)
    shared_end = common_start(old[start:][::-1], new[start:][::-1])
    old_end, new_end = len(old) - shared_end, len(new) - shared_end
    # A line that only one text has cannot match, and would cost steps.
    shared = set(old[start:old_end]) & set(new[start:new_end])
    xs = [at for at in range(start, old_end) if old[at] in shared]
    ys = [at for at in range(start, new_end) if new[at] in shared]
    pairs = _match([old[x] for x in xs], [new[y] for y in ys])
    matches = [(xs[x], ys[y]) for x, y in pairs]
    bounds = [(start - 1, start - 1), *matches, (old_end, new_end)]
    for (x, y), (next_x, next_y) in pairwise(bounds):
        if next_x > x + 1 or next_y > y + 1:
            yield range(x + 1, next_x), range(y + 1, next_y)


def _match(old: list[str], new: list[str]) -> list[_Pair]:
    """Return pairs of equal lines, in ascending order."""
    if (pairs := _search(old, new, STEPS_MAX)) is not None:
        return pairs
    pairs = []
    bounds = [(-1, -1), *_anchors(old, new), (len(old), len(new))]
    for (x, y), (next_x, next_y) in pairwise(bounds):
        share = STEPS_MAX * (next_x - x + next_y - y) // (len(old) + len(new) + 2)
        part = _search(old[x + 1 : next_x], new[y + 1 : next_y], share) or []
        pairs += [(x + 1 + i, y + 1 + j) for i, j in part]
        pairs.append((next_x, next_y))
    return pairs[:-1]


def _search(old: list[str], new: list[str], steps: int) -> list[_Pair] | None:
    """Return a longest common subsequence, or None if the steps run out."""
    steps += len(old) + len(new)
    # rows[edits][i] is the furthest x on the diagonal x - y == 2 * i - edits.
    rows: list[list[int]] = []
    while steps >= 0:
        edits, row = len(rows), list[int]()
        for i in range(edits + 1):
            x = start = _after_edit(rows[-1], i)[0] if rows else 0
            y = x - (2 * i - edits)
            while x < len(old) and y < len(new) and old[x] == new[y]:
                x, y = x + 1, y + 1
            row.append(x)
            if x >= len(old) and y >= len(new):
                return _trace([*rows, row], i)
            if (steps := steps - 1 - (x - start)) < 0:
                break
        rows.append(row)
    return None


def _after_edit(previous: list[int], i: int) -> tuple[int, int]:
    """Return the furthest x after one more edit, and its index in the previous row."""
    if i == 0 or (i < len(previous) and previous[i - 1] < previous[i]):
        return previous[i], i
    return previous[i - 1] + 1, i - 1


def _trace(rows: list[list[int]], i: int) -> list[_Pair]:
    pairs: list[_Pair] = []
    for edits in reversed(range(len(rows))):
        end, diagonal = rows[edits][i], 2 * i - edits
        start, i = _after_edit(rows[edits - 1], i) if edits else (0, 0)
        pairs += [(x, x - diagonal) for x in reversed(range(start, end))]
    return pairs[::-1]


def _anchors(old: list[str], new: list[str]) -> list[_Pair]:
    """Return the longest ascending series of lines that are unique in both texts."""
    old_counts, new_counts = Counter(old), Counter(new)
    ys = {line: y for y, line in enumerate(new) if new_counts[line] == 1}
    ends: list[_Pair] = []  # The lowest end of a series of each length.
    previous: dict[_Pair, _Pair | None] = {}
    for x, line in enumerate(old):
        if old_counts[line] == 1 and line in ys:
            pair = x, ys[line]
            length = bisect_left(ends, pair[1], key=lambda end: end[1])
            previous[pair] = ends[length - 1] if length else None
            ends[length : length + 1] = [pair]
    series = ends[-1:]
    while series and (earlier := previous[series[-1]]):
        series.append(earlier)
    return series[::-1]
