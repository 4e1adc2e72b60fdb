"""Compares two texts line by line.

RapidFuzz finds the shortest diff. difflib does not: it shows repetitive lines as
replaced, and takes minutes for a large value with many changes.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from rapidfuzz.distance import (
    Indel,
    Levenshtein,
    MatchingBlock,
    Opcode,
    Postfix,
    Prefix,
)

CONTEXT_LINES = 3
SHORTEST_LINES_MAX = 50_000
"""The shortest diff takes quadratic time. Levenshtein's, which may be longer, takes
time in proportion to the lines times the edits."""
COMPARISONS_MAX = 100_000**2
"""The limit of that product."""


def diff_texts(old: str, new: str) -> list[str]:
    """Return a unified diff without its file header."""
    before, after = (text.split("\n") if text else [] for text in (old, new))
    if before[-1:] in ([], [""]) and after[-1:] in ([], [""]):
        before, after = before[:-1], after[:-1]  # Both end in a line feed.
    hunks: list[list[Opcode]] = []
    for change in _changes(before, after):
        if not hunks or change.src_start - hunks[-1][-1].src_end > 2 * CONTEXT_LINES:
            hunks.append([])
        hunks[-1].append(change)
    return [line for hunk in hunks for line in _format(hunk, before, after)]


def _changes(old: list[str], new: list[str]) -> Iterator[Opcode]:
    old_at = new_at = 0
    for x, y in chain(_equal_lines(old, new), [(len(old), len(new))]):
        if x > old_at or y > new_at:
            yield Opcode("replace", old_at, x, new_at, y)
        old_at, new_at = x + 1, y + 1


def _equal_lines(old: list[str], new: list[str]) -> Iterator[tuple[int, int]]:
    """Yield the indexes of the lines that stay, in order."""
    # A line that only one text has cannot match, and would cost time.
    shared = set(old).intersection(new)
    xs = [at for at, line in enumerate(old) if line in shared]
    ys = [at for at, line in enumerate(new) if line in shared]
    for x, y, size in _equal_blocks([old[x] for x in xs], [new[y] for y in ys]):
        yield from zip(xs[x : x + size], ys[y : y + size], strict=True)


def _equal_blocks(old: list[str], new: list[str]) -> list[MatchingBlock]:
    start = Prefix.similarity(old, new)
    end = Postfix.similarity(old[start:], new[start:])
    lines = max(len(old), len(new)) - start - end
    if lines <= SHORTEST_LINES_MAX:
        return Indel.editops(old, new).as_matching_blocks()
    edits_max = COMPARISONS_MAX // lines
    edits = Levenshtein.distance(old, new, score_cutoff=edits_max, score_hint=1)
    if edits <= edits_max:
        return Levenshtein.editops(old, new, score_hint=edits).as_matching_blocks()
    return [
        MatchingBlock(0, 0, start),
        MatchingBlock(len(old) - end, len(new) - end, end),
    ]


def _format(hunk: list[Opcode], old: list[str], new: list[str]) -> Iterator[str]:
    first, last = hunk[0], hunk[-1]
    lead = min(CONTEXT_LINES, first.src_start)
    trail = min(CONTEXT_LINES, len(old) - last.src_end)
    old_span = range(first.src_start - lead, last.src_end + trail)
    new_span = range(first.dest_start - lead, last.dest_end + trail)
    yield f"@@ -{_format_span(old_span)} +{_format_span(new_span)} @@"
    at = old_span.start
    for change in hunk:
        yield from (f" {line}" for line in old[at : change.src_start])
        yield from (f"-{line}" for line in old[change.src_start : change.src_end])
        yield from (f"+{line}" for line in new[change.dest_start : change.dest_end])
        at = change.src_end
    yield from (f" {line}" for line in old[at : old_span.stop])


def _format_span(span: range) -> str:
    first = span.start + bool(span)
    return str(first) if len(span) == 1 else f"{first},{len(span)}"
