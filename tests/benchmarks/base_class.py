"""A preset of ``compare``: the shipped LMDB backend against LMDB on ``EngineBackend``."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import click
from msgspec.structs import replace

from revstore_bench.commands.suites import suite_command
from revstore_bench.lineup import line_up
from revstore_bench.runner import Entry
from revstore_bench.statistics import FIRST_LOOK
from revstore_bench.subjects import SERVER, parse_subjects
from revstore_bench.tables import Target
from revstore_bench.workload import find_workloads
from tests.support.plugins.sqlite_plugin import example_python_path

WORKLOADS = {
    "gets": "writes-0",
    "ranges": "range-100",
    "long-ranges": "range-10000",
    "kubernetes": "kubernetes",
}
TARGETS = (
    Target("gets", at_most=1.5),
    Target("ranges", at_most=2),
    Target("long-ranges", at_most=2),
    Target("kubernetes", at_most=1.15),
)


def suite(flags: tuple[str, ...], small: bool) -> list[Entry]:
    """Compare the shipped LMDB backend with the example on the base class."""
    click.get_current_context().with_resource(_example_installed())
    subjects = parse_subjects(["lmdb", "plainlmdb"], SERVER, {})
    subjects = [replace(subject, extra_flags=flags) for subject in subjects]
    entries = []
    for name, given in WORKLOADS.items():
        (workload,) = find_workloads([given])
        if small:
            workload = workload.resized(workload.size_bytes // 4)
        # Without a level, the workload with watchers runs on servers.
        entries += line_up(subjects, [replace(workload, name=name)], level=None)
    for bench, _ in entries:
        # A close race would otherwise go on for four times as long.
        bench.rounds_max = FIRST_LOOK
    return entries


@contextmanager
def _example_installed() -> Iterator[None]:
    """Make the example visible to this process and its children."""
    with TemporaryDirectory() as site:
        python_path = example_python_path(Path(site), "plainlmdb")
        with (
            patch.dict(os.environ, PYTHONPATH=python_path),
            patch.object(sys, "path", [*python_path.split(":"), *sys.path]),
        ):
            yield


command = suite_command("base-class", suite, targets=TARGETS, duration=2)
