"""Gives each contender the one color that it has in all tables and plots."""

from __future__ import annotations

from colorsys import hls_to_rgb
from itertools import chain, count

from revstore_bench.results import Run, subject_names

RESERVED = {"lmdb": "#2a7fd4", "rocksdb": "#e0701a", "etcd": "#1f9e6e"}
"""The usual contenders also keep their colors from one report to the next."""
PALETTE = ("#a35fd0", "#d6457a", "#b39a00", "#1aa6b8", "#96694a", "#7d8791")
"""Like the reserved colors, these are visible on both a light and a dark page."""
GOLDEN_SECTION = 0.382
"""Hues that are this far apart never repeat, and fill the circle evenly."""

Colors = dict[str, str]


def assign(run: Run) -> Colors:
    spare = chain(PALETTE, map(_generated, count()))
    names = subject_names(run.results)
    return {name: RESERVED.get(name) or next(spare) for name in names}


def _generated(number: int) -> str:
    channels = hls_to_rgb(number * GOLDEN_SECTION % 1, 0.55, 0.45)
    return "#" + "".join(f"{round(255 * channel):02x}" for channel in channels)
