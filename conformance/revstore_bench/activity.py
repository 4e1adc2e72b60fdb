"""The suite for the cost of ``ctl top``; ``python -m`` runs it too."""

from __future__ import annotations

import click
import msgspec
from google.protobuf.wrappers_pb2 import BytesValue
from msgspec.structs import replace

from revstore.activity.reports import POLL_PATH, MemberReport, Poll
from revstore_bench.measure import Sample
from revstore_bench.processes import MeasurementError, repeating
from revstore_bench.runner import Entry
from revstore_bench.shapes import KV_SHAPES, ShapesBenchmark
from revstore_bench.subjects import Subject
from revstore_bench.suites import count_option, suite_command

VIEWED = "viewed"
POLL_S = 1.0
_GET = KV_SHAPES["plain get"]
_PUT = KV_SHAPES["plain put"]
LOADS = {
    "get, batched": replace(_GET, in_flight=256, calls=50_000),
    # Only calls on the same connection are batched.
    "get, not batched": replace(_GET, connections=64),
    "get, one at a time": replace(_GET, in_flight=1, calls=10_000),
    "put, batched": replace(_PUT, in_flight=256),
}
"""Each takes about a second."""


def suite(
    flags: tuple[str, ...], small: bool, seconds: int, loads: tuple[str, ...]
) -> list[Entry]:
    """Measure what a viewer of 'ctl top' costs the server."""
    chosen = {n: LOADS[n] for n in loads or LOADS}
    scale = 0.1 if small else seconds
    subjects = [Subject(name, "lmdb", extra_flags=flags) for name in (VIEWED, "alone")]
    return [(Viewed("activity", "with a viewer", chosen, scale), subjects)]


class Viewed(ShapesBenchmark):
    """Polls one of the servers while it takes the calls."""

    def run_load(self, subject: Subject, load: str) -> Sample:
        if subject.name != VIEWED:
            return super().run_load(subject, load)
        (member,) = self.clusters[subject.name].members
        poll = msgspec.json.encode(Poll(viewer="bench", interval_s=POLL_S))
        sampled: list[object] = []

        def view() -> None:
            response = member.request(POLL_PATH, BytesValue(value=poll))
            body = BytesValue.FromString(response).value
            sampled.extend(msgspec.json.decode(body, type=MemberReport).keys)

        view()
        with repeating(view, POLL_S):
            sample = super().run_load(subject, load)
        view()
        if not sampled:
            raise MeasurementError("the server did not sample")
        return sample


length = count_option("--seconds", 3, "Approximate length of each sample.")
load = click.option("--load", "loads", type=click.Choice(list(LOADS)), multiple=True)
command = suite_command("activity", suite, length, load)

if __name__ == "__main__":
    command()
