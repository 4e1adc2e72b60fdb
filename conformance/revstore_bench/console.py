"""The web console's suite; ``python -m`` runs it too."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import aiohttp
import click

from revstore_bench.comparisons import Benchmark
from revstore_bench.measure import Sample
from revstore_bench.processes import timed_step
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.subjects import SERVER, Subject, parse_subject
from revstore_bench.suites import count_option, suite_command
from revstore_console.server import open_console
from revstore_ctl.commands import Flags

LAYOUTS: dict[str, Callable[[int], bytes]] = {
    "flat": lambda n: b"/key-%09d" % n,
    "nested": lambda n: b"/tenant-%06d/%d/%d" % (*divmod(n // 100, 10), n),
}
"""Siblings, or 1,000 keys in each folder of the first level."""


def suite(
    flags: tuple[str, ...], small: bool, keys: int, backend: str, endpoints: str | None
) -> list[Entry]:
    """Time the console's first pages of keys, on a server that has just started."""
    backend = parse_subject(backend).backend
    names = ["cluster"] if endpoints else LAYOUTS
    subjects = [Subject(name, backend, extra_flags=flags) for name in names]
    return [(FirstPages(keys // 10 if small else keys, endpoints), subjects)]


class FirstPages(Benchmark):
    """The CPU time is that of the console, and of the server if it is ours."""

    rounds_max = 3

    def __init__(self, keys: int, endpoints: str | None) -> None:
        metric = "seconds during the first page"
        super().__init__(Comparison("console", "the Keys page", SERVER, metric))
        self._keys = keys
        self._endpoints = endpoints

    def set_up(self, subject: Subject, directory: Path) -> None:
        if not self._endpoints:
            super().set_up(subject, directory)
            keys = map(LAYOUTS[subject.name], range(self._keys))
            self.clusters[subject.name].members[0].put_all(keys, b"value")

    def sample(self, subject: Subject) -> Sample:
        if self._endpoints:
            return asyncio.run(_browse(self._endpoints, [os.getpid()]))
        (member,) = self.clusters[subject.name].members
        member.restart()
        return asyncio.run(_browse(member.url, [os.getpid(), member.pid]))


async def _browse(endpoints: str, pids: list[int]) -> Sample:
    async def post(route: str, **query: str) -> Any:
        url = f"{origin}/api/{route}"
        headers = {"Authorization": f"Bearer {token}"}
        async with http.post(url, json=query, headers=headers) as response:
            return await response.json()

    async def timed(step: str, route: str, **query: str) -> Any:
        with timed_step(sample, step, pids):
            return await post(route, **query)

    sample = Sample()
    async with (
        open_console(Flags(endpoints, command_timeout=60), port=0) as address,
        aiohttp.ClientSession(raise_for_status=True) as http,
    ):
        origin, token = address.split("/#token=")
        page = await timed("the first page", "children")
        if page["next"]:
            await timed("the second page", "children", start=page["next"])
        if folders := [each["key"] for each in page["entries"] if each["folder"]]:
            await timed("a folder's page", "children", prefix=folders[-1])
        bounds = await post("revisions")
        earlier = max(int(bounds["oldest"]), int(bounds["current"]) - 2)
        await timed("an older revision's page", "children", revision=str(earlier))
        await timed("a search", "search", text="99")
    return sample


command = suite_command(
    "console",
    suite,
    count_option("--keys", 1_000_000, "Number of keys in each layout."),
    click.option("--backend", default="lmdb", help="Backend of the server."),
    click.option("--endpoints", help="Only read from this cluster, which may be etcd."),
)

if __name__ == "__main__":
    command()
