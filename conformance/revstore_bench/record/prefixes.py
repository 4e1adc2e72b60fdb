"""Divides a recording's keys into the few groups of prefixes that behave differently.

The busy prefixes form a tree. Each of them, without the busy ones below it, begins as a
group of its own. Then the most similar groups are merged, until few remain and no two
are alike.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import combinations
from math import asin, log2, sqrt

from revstore.client import AsyncClient
from revstore_bench.record.observation import READS, WRITES, Observation, touched_keys
from revstore_member.api.recording.samples import (
    PREFIX_SAMPLES_MIN,
    CallSample,
    Prefix,
    lineage,
)
from revstore_member.replica.serving.request_text import show

GROUPS_MAX = 4
BUSY_SHARE = 0.02
"""A busy prefix has this share of the reads, of the writes or of the bytes written."""
STORES = ("put", "insert")
"""Deletions do not tell prefixes apart. If keys have a date in their prefix, one prefix
gets the insertions and another the deletions, and the two belong together."""
SHARE_STEP = 0.45
"""Shares differ if their arcsine roots are this far apart: 0 and 20 %, or 30 and 73 %."""
SIZE_STEP = 1.5
"""Sizes differ if they are this many doublings apart."""
ROW_BYTES = 100
"""The cost of a pair apart from its value, beside which tiny values are all alike."""
NAMES_MAX = 3
ROOT: Prefix = ()
UNCOUNTED = "The keys of the prefixes were not counted, so they are not kept apart."


@dataclass
class KeyGroup:
    """Prefixes that behave alike."""

    keys: int
    samples: list[CallSample] = field(default_factory=list)
    name: str = ""


def find_busy(samples: Iterable[CallSample]) -> set[Prefix]:
    """Return the busy prefixes, which include all that lie above one of them."""
    counts: Counter[Prefix] = Counter()
    checksums: defaultdict[Prefix, set[int | None]] = defaultdict(set)
    loads: defaultdict[tuple[str, Prefix], float] = defaultdict(float)
    for sample in samples:
        if sample.kind in READS:
            amounts = {"reads": sample.weight}
        elif sample.kind in STORES:
            size = touched_keys(sample) * (sample.value_bytes or 0)
            amounts = {"writes": sample.weight, "bytes": size}
        else:
            continue
        for prefix in (ROOT, *lineage(sample.prefix)):
            counts[prefix] += 1
            if not sample.is_miss:
                checksums[prefix].add(sample.checksum)
            for measure, amount in amounts.items():
                loads[measure, prefix] += amount
    return {
        prefix
        for (measure, prefix), load in loads.items()
        if prefix
        and counts[prefix] >= PREFIX_SAMPLES_MIN
        # A hot key with a separator in its name is not a prefix.
        and (len(checksums[prefix]) > 1 or None in checksums[prefix])
        and load > BUSY_SHARE * loads[measure, ROOT]
    }


async def count_busy(
    client: AsyncClient, samples: Iterable[CallSample]
) -> dict[Prefix, int]:
    """Count the keys of the busy prefixes. Raises: ApiError, Unavailable."""
    return {
        prefix: await client.count(prefix=b"".join(prefix))
        for prefix in sorted(find_busy(samples))
    }


def split(seen: Observation, keys: int) -> list[KeyGroup]:
    """Divide the reads, the writes and all ``keys`` among groups, the largest first."""
    samples = seen.of(*READS, *WRITES)
    tree = {ROOT, *(find_busy(samples) & seen.prefix_keys.keys())}
    own_keys = _own_keys(tree, {**seen.prefix_keys, ROOT: keys})
    own_samples: dict[Prefix, list[CallSample]] = {each: [] for each in sorted(tree)}
    for sample in samples:
        own_samples[_nearest(sample.prefix, tree)].append(sample)
    behaviors = {prefix: _Behavior.of(own) for prefix, own in own_samples.items()}
    known = {p: b for p, b in behaviors.items() if b.samples >= PREFIX_SAMPLES_MIN}
    clusters = _merge(known)
    if len(clusters) < 2:
        return [KeyGroup(keys, samples)]
    groups = [KeyGroup(0, name=_name(cluster, known)) for cluster in clusters]
    group_of = {
        prefix: group
        for cluster, group in zip(clusters, groups, strict=True)
        for prefix in cluster
    }
    for prefix, own in own_samples.items():
        largest = group_of[_heir(prefix, known, own_keys.__getitem__)]
        growing = group_of[_heir(prefix, known, lambda each: known[each].inserts)]
        largest.keys += own_keys[prefix]
        for sample in own:
            (growing if sample.kind == "delete" else largest).samples.append(sample)
    return sorted(groups, key=lambda group: -group.keys)


def _nearest(prefix: Prefix, tree: Collection[Prefix]) -> Prefix:
    """Return the longest of the tree's prefixes that this one begins with."""
    return next((each for each in lineage(prefix)[::-1] if each in tree), ROOT)


def _below(prefix: Prefix, others: Iterable[Prefix]) -> list[Prefix]:
    return [other for other in others if other[: len(prefix)] == prefix]


def _own_keys(
    tree: Collection[Prefix], counts: Mapping[Prefix, int]
) -> dict[Prefix, int]:
    """Return the keys of each prefix, without those of the prefixes below it."""
    own = {prefix: counts[prefix] for prefix in tree}
    for prefix in filter(None, tree):
        own[_nearest(prefix[:-1], tree)] -= counts[prefix]
    # The prefixes were counted at different times.
    return {prefix: max(0, keys) for prefix, keys in own.items()}


def _heir(
    prefix: Prefix, known: Collection[Prefix], size: Callable[[Prefix], float]
) -> Prefix:
    """Return the prefix itself if its behavior is known, or the largest below it."""
    return prefix if prefix in known else max(_below(prefix, known), key=size)


@dataclass(frozen=True)
class _Behavior:
    """Sums over some samples, from which their shares and means follow."""

    samples: float
    calls: float
    writes: float
    inserts: float
    scans: float
    pairs: float
    value_bytes: float
    leased: float

    @classmethod
    def of(cls, samples: Sequence[CallSample]) -> _Behavior:
        calls = [each for each in samples if each.kind != "delete"]
        pairs = [each for each in calls if each.value_bytes is not None]

        def weight(*kinds: str) -> float:
            return sum(each.weight for each in calls if each.kind in kinds)

        return cls(
            samples=len(calls),
            calls=weight(*READS, *STORES),
            writes=weight(*STORES),
            inserts=weight("insert"),
            scans=weight("range", "count"),
            pairs=sum(each.weight for each in pairs),
            value_bytes=sum(each.weight * (each.value_bytes or 0) for each in pairs),
            leased=sum(each.weight for each in pairs if each.is_leased),
        )

    def __add__(self, other: _Behavior) -> _Behavior:
        sums = {name: own + vars(other)[name] for name, own in vars(self).items()}
        return _Behavior(**sums)

    def distance(self, other: _Behavior) -> float:
        """Return a number that is below 1 if the two are alike."""
        steps = [
            _share_steps(self.writes / self.calls, other.writes / other.calls),
            _share_steps(self.scans / self.calls, other.scans / other.calls),
        ]
        if self.pairs and other.pairs:
            steps += [
                _share_steps(self.leased / self.pairs, other.leased / other.pairs),
                abs(log2(self._row_bytes / other._row_bytes)) / SIZE_STEP,
            ]
        # A few samples differ by chance.
        return max(steps) / (1 + 3 / sqrt(min(self.samples, other.samples)))

    @property
    def _row_bytes(self) -> float:
        return ROW_BYTES + self.value_bytes / self.pairs


def _share_steps(first: float, second: float) -> float:
    # On this scale, the error of a sampled share does not depend on the share.
    return abs(asin(sqrt(min(first, 1))) - asin(sqrt(min(second, 1)))) / SHARE_STEP


def _merge(behaviors: Mapping[Prefix, _Behavior]) -> list[tuple[Prefix, ...]]:
    """Merge the two most similar clusters, while they are alike or there are too many."""
    clusters: dict[tuple[Prefix, ...], _Behavior] = {
        (prefix,): behavior for prefix, behavior in behaviors.items()
    }
    distances = {
        (first, second): clusters[first].distance(clusters[second])
        for first, second in combinations(clusters, 2)
    }
    while distances:
        first, second = closest = min(distances, key=distances.__getitem__)
        if distances[closest] >= 1 and len(clusters) <= GROUPS_MAX:
            break
        merged = clusters.pop(first) + clusters.pop(second)
        distances = {
            pair: distance
            for pair, distance in distances.items()
            if first not in pair and second not in pair
        }
        for other, behavior in clusters.items():
            distances[other, first + second] = behavior.distance(merged)
        clusters[first + second] = merged
    return list(clusters)


def _name(cluster: Collection[Prefix], known: Collection[Prefix]) -> str:
    """Return the shortest prefixes that tell a cluster from the others."""
    others = [prefix for prefix in known if prefix not in cluster]
    names = []
    for prefix in sorted(cluster):
        own = [each for each in lineage(prefix) if not _below(each, others)]
        if own:
            names.append(show(b"".join(own[0])))
        elif prefix:
            names.append(f"the rest of {show(b''.join(prefix))}")
        else:
            names.append("other keys")
    names = list(dict.fromkeys(names))
    more = f" and {len(names) - NAMES_MAX} more" if names[NAMES_MAX:] else ""
    return ", ".join(names[:NAMES_MAX]) + more
