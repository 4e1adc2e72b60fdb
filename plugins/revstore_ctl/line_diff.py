"""Compares two texts line by line.

RapidFuzz finds the shortest diff. difflib does not: it shows repetitive lines as
replaced, and takes minutes for a large value with many changes.
"""

from __future__ import annotations

from collections.abc import Iterator

from rapidfuzz.distance import Indel, Opcode, Postfix, Prefix

CONTEXT_LINES = 3
COMPARISONS_MAX = 200_000**2
"""Bounds the time, which grows with the product of the two texts' changed parts."""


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
    start = Prefix.similarity(old, new)
    shared_end = Postfix.similarity(old[start:], new[start:])
    old_end, new_end = len(old) - shared_end, len(new) - shared_end
    if (old_end - start) * (new_end - start) > COMPARISONS_MAX:
        yield Opcode("replace", start, old_end, start, new_end)
        return
    blocks = Indel.editops(old, new).as_matching_blocks()  # The last one is empty.
    old_at = new_at = 0
    for block in blocks:
        if (old_at, new_at) != (block.a, block.b):
            yield Opcode("replace", old_at, block.a, new_at, block.b)
        old_at, new_at = block.a + block.size, block.b + block.size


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
