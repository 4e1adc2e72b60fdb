"""The most that prefixes can hold, once the writes in flight are applied.

An accepted write may fail, or take either branch. So it is charged for its larger branch,
and what it frees is credited to no other write.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from revstore.interfaces.policy import PrefixSize
from revstore_member.replica.policies.operations import Branch
from revstore_member.replica.policies.prefix_set import PrefixSet

NOTHING = PrefixSize()


class StillCounting(BaseException):
    """Ends a check that needs an unknown size. ``except Exception`` lets it pass."""


class Effect(NamedTuple):
    """The most that a write changes, by prefix."""

    added: dict[bytes, PrefixSize]
    net: dict[bytes, PrefixSize]
    """With what it frees subtracted."""


class Forecast:
    """A copy of the sizes, which one thread uses for a batch of checks."""

    def __init__(
        self,
        prefixes: PrefixSet,
        totals: dict[bytes, PrefixSize],
        key_sizes: dict[bytes, int],
    ) -> None:
        """Takes over both tables. They are of one revision, and a missing key has 0."""
        self._prefixes = prefixes
        self._totals = totals
        self._least = key_sizes
        """The least that each key can take when the next write is applied."""

    def effect(self, branches: Sequence[Branch]) -> Effect:
        effects = list(map(self._branch_effect, branches))
        if len(effects) == 1:
            return effects[0]
        added, net = zip(*effects, strict=True)
        return Effect(_largest(added), _largest(net))

    def size_after(self, prefix: bytes, effect: Effect) -> PrefixSize:
        """Raises: StillCounting; ValueError for a prefix that is not measured."""
        if prefix not in self._prefixes.prefixes:
            raise ValueError(f"{prefix!r} is not one of the policy's prefixes")
        if prefix not in self._totals:
            raise StillCounting
        total, net = self._totals[prefix], effect.net.get(prefix, NOTHING)
        return PrefixSize(total.keys + net.keys, total.bytes + net.bytes)

    def accept(self, branches: Sequence[Branch], effect: Effect) -> None:
        for prefix, net in effect.net.items():
            if (total := self._totals.get(prefix)) is not None:
                keys = total.keys + max(net.keys, 0)
                self._totals[prefix] = PrefixSize(keys, total.bytes + max(net.bytes, 0))
        least = self._least
        for branch in branches:
            for key, size in branch.items():
                if size < least.get(key, 0):
                    least[key] = size

    def _branch_effect(self, branch: Branch) -> Effect:
        changes: dict[bytes, list[tuple[int, int]]] = defaultdict(list)
        for key, new in branch.items():
            old = self._least.get(key, 0)
            for prefix in self._prefixes.of(key):
                changes[prefix].append((bool(new) - bool(old), new - old))
        effect = Effect({}, {})
        for prefix, pairs in changes.items():
            keys, sizes = zip(*pairs, strict=True)
            effect.net[prefix] = PrefixSize(sum(keys), sum(sizes))
            grown_bytes = sum([size for size in sizes if size > 0])
            effect.added[prefix] = PrefixSize(keys.count(1), grown_bytes)
        return effect


def _largest(tables: Sequence[Mapping[bytes, PrefixSize]]) -> dict[bytes, PrefixSize]:
    largest = {}
    for prefix in {prefix: None for table in tables for prefix in table}:
        sizes = [table.get(prefix, NOTHING) for table in tables]
        keys = max(size.keys for size in sizes)
        largest[prefix] = PrefixSize(keys, max(size.bytes for size in sizes))
    return largest
