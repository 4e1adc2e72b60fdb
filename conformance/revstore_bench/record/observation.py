"""The samples of a recording, whatever their source."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from random import Random
from typing import Literal

from revstore_member.api.recording.samples import CallSample, Prefix, StoreFacts

SAMPLES_MAX = 200_000
READS = ("get", "range", "count")
WRITES = ("put", "insert", "delete")


@dataclass
class Observation:
    """Sampled calls, and the states that the store went through."""

    runs_as: Literal["embedded", "server", "cluster"] = "server"
    samples: list[CallSample] = field(default_factory=list)
    states: list[StoreFacts] = field(default_factory=list)
    prefix_keys: dict[Prefix, int] = field(default_factory=dict)
    """The number of keys of the prefixes that were counted."""
    seconds: float = 0.0
    """The duration, if the samples have theirs."""
    notes: list[str] = field(default_factory=list)
    """The source's assumptions."""
    _thinning: int = 1
    _random: Random = field(default_factory=lambda: Random(0))

    def add(self, samples: Iterable[CallSample]) -> None:
        """Add samples. To bound the memory, ever fewer stand for ever more calls."""
        self.samples += self._thin(samples, self._thinning)
        if len(self.samples) > SAMPLES_MAX:
            self._thinning *= 2
            self.samples = self._thin(self.samples, 2)

    def note(self, text: str) -> None:
        if text not in self.notes:
            self.notes.append(text)

    def of(self, *kinds: str) -> list[CallSample]:
        return [sample for sample in self.samples if sample.kind in kinds]

    def _thin(self, samples: Iterable[CallSample], factor: int) -> list[CallSample]:
        kept = [sample for sample in samples if self._random.random() * factor < 1]
        for sample in kept:
            sample.weight *= factor
        return kept


def touched_keys(sample: CallSample) -> float:
    """Return the number of keys that a sample stands for."""
    return sample.weight * sample.keys


def mean_by_key(
    samples: Iterable[CallSample], measure: Callable[[CallSample], float]
) -> float:
    """Return the mean of a measure over the keys that the samples stand for, or 0."""
    weighted = [(touched_keys(sample), measure(sample)) for sample in samples]
    total = sum(keys for keys, _ in weighted)
    return sum(keys * value for keys, value in weighted) / total if total else 0.0


def rounded(number: float) -> float:
    """Round to three digits, which is more than a sample is accurate to."""
    return float(f"{number:.3g}")
