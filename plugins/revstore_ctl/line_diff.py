"""Compares two texts line by line."""

from __future__ import annotations

import difflib
import re

CONTEXT_LINES = 3
MATCHED_LINES_MAX = 4000
"""Matching takes quadratic time, so a longer change is shown as one replacement."""
_HUNK_START = re.compile(r"(?<=[-+])\d+")


def diff_texts(old: str, new: str) -> list[str]:
    """Return a unified diff without its file header."""
    before, after = (text.split("\n") if text else [] for text in (old, new))
    if before[-1:] in ([], [""]) and after[-1:] in ([], [""]):
        before, after = before[:-1], after[:-1]  # Both end in a line feed.
    return _unified(before, after) if before != after else []


def _unified(old: list[str], new: list[str]) -> list[str]:
    start = max(_common_lines(old, new) - CONTEXT_LINES, 0)
    old, new = old[start:], new[start:]
    shared = _common_lines(old[CONTEXT_LINES:][::-1], new[CONTEXT_LINES:][::-1])
    if (unchanged := shared - CONTEXT_LINES) > 0:
        old, new = old[:-unchanged], new[:-unchanged]
    if len(old) + len(new) > MATCHED_LINES_MAX and old and new:
        header = f"@@ -1,{len(old)} +1,{len(new)} @@"
        lines = [header, *(f"-{line}" for line in old), *(f"+{line}" for line in new)]
    else:
        lines = list(difflib.unified_diff(old, new, n=CONTEXT_LINES, lineterm=""))[2:]
    return [
        _HUNK_START.sub(lambda number: str(int(number[0]) + start), line)
        if line.startswith("@@")
        else line
        for line in lines
    ]


def _common_lines(old: list[str], new: list[str]) -> int:
    pairs = enumerate(zip(old, new, strict=False))
    return next((at for at, (a, b) in pairs if a != b), min(len(old), len(new)))
