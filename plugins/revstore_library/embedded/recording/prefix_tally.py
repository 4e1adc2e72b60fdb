"""Decides when a recorded process counts the keys of a prefix.

Only the process knows the prefix's name, and it may be killed at any time. Counting
visits every key, so it is repeated ever more rarely.
"""

from __future__ import annotations

from collections import Counter

from revstore_member.api.recording.samples import PREFIX_SAMPLES_MIN, Prefix, lineage

COUNTED_AT = frozenset(PREFIX_SAMPLES_MIN * 16**power for power in range(4))
"""The numbers of samples at which a prefix is counted."""
PREFIXES_MAX = 4096


class PrefixTally:
    """Counts the samples of the most frequent prefixes."""

    def __init__(self) -> None:
        self._samples: Counter[Prefix] = Counter()
        self._due: set[Prefix] = set()

    def add(self, prefix: Prefix) -> None:
        if len(self._samples) >= PREFIXES_MAX:
            # Other threads may add to the original meanwhile.
            kept = self._samples.copy().most_common(PREFIXES_MAX // 2)
            self._samples = Counter(dict(kept))
        for each in lineage(prefix):
            self._samples[each] += 1
            if self._samples[each] in COUNTED_AT:
                self._due.add(each)

    def take_due(self) -> set[Prefix]:
        """Return the prefixes to count now."""
        due, self._due = self._due, set()
        return due

    def frequent(self) -> list[Prefix]:
        """Return the prefixes to count once more, before the store closes."""
        tallies = self._samples.copy().items()
        return [prefix for prefix, samples in tallies if samples >= PREFIX_SAMPLES_MIN]
