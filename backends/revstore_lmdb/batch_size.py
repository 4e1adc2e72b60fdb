"""Chooses how many rows to change in one batch.

A batch copies each page that it changes, once. Larger batches are therefore cheaper per
row, but the copies stay in memory until the commit, and the old pages stay in the file.
"""

from __future__ import annotations

from math import log
from mmap import PAGESIZE

COPIED_BYTES_MAX = 32 << 20
"""Memory for a batch's copies, which LMDB keeps for reuse and never frees."""
COPIED_PAGES_MAX = COPIED_BYTES_MAX // PAGESIZE
ROWS_MAX = 10_000
"""Beyond this, the caller needs more memory for the rows than the gain is worth."""


def rows_per_batch(leaf_pages: int) -> int:
    """Return how many random rows of a tree lie on ``COPIED_PAGES_MAX`` of its pages."""
    if leaf_pages <= COPIED_PAGES_MAX:
        return ROWS_MAX
    # On average, n random rows lie on P * (1 - exp(-n / P)) of P pages. Solve for n.
    rows = -leaf_pages * log(1 - COPIED_PAGES_MAX / leaf_pages)
    return min(round(rows), ROWS_MAX)
