"""Metrics as plain values, which features return from ``collect_metrics``.

A metric that etcd also exports has the same name, type, labels and meaning; all others
are prefixed with ``revstore_``. Values are read at scrape time, off the request path.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import NamedTuple

from revstore.common.histogram import Durations, Histogram
from revstore_member.state.requests import Tag

Labels = dict[str, str]
Value = float | Histogram

OPERATIONS = {int(tag): tag.name.title().replace("_", "") for tag in Tag}
"""etcd's names for the requests in the log."""


class Family(NamedTuple):
    """A metric, and its value for each set of labels. One without any is not shown."""

    kind: str
    name: str
    description: str
    samples: list[tuple[Labels, Value]]


def _family(
    kind: str,
    name: str,
    description: str,
    samples: Value | Iterable[tuple[Labels, Value]],
) -> Family:
    """Build a family from a single value, or from (labels, value) pairs."""
    pairs = list(samples) if isinstance(samples, Iterable) else [({}, samples)]
    return Family(kind, name, description, pairs)


gauge = partial(_family, "gauge")
counter = partial(_family, "counter")
histogram = partial(_family, "histogram")


def by_success(durations: Durations, **labels: str) -> list[tuple[Labels, Histogram]]:
    """Return the samples for etcd's label ``success``, apart from empty ones."""
    both = {"true": durations.succeeded, "false": durations.failed}
    return [
        ({**labels, "success": success}, data)
        for success, data in both.items()
        if any(data.counts)
    ]
