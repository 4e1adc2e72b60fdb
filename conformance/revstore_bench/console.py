"""Measures the time to the console's first page of keys, in a large store.

    python -m revstore_bench.console [--keys N] [--endpoints URLS]

It times the requests that the Keys page makes, on a server that has just started.
The CPU time is that of the console and, without --endpoints, of the server.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import aiohttp
import click

import revstore
from revstore_bench.processes import cpu_s
from revstore_bench.servers import BenchCluster
from revstore_bench.subjects import Subject
from revstore_console.server import open_console
from revstore_ctl.commands import Flags

BATCH_KEYS = 10_000
LAYOUTS: dict[str, Callable[[int], bytes]] = {
    "flat": lambda number: b"/key-%09d" % number,
    "nested": lambda number: (
        b"/tenant-%06d/%d/%d" % (*divmod(number // 100, 10), number)
    ),
}
"""Siblings, or 1,000 keys in each folder of the first level."""


@click.command()
@click.option("--keys", default=1_000_000, help="Number of keys in each layout.")
@click.option("--backend", default="lmdb", help="Backend of the server.")
@click.option("--endpoints", help="Only read from this cluster, which may be etcd.")
def main(keys: int, backend: str, endpoints: str | None) -> None:
    """Measure the first pages of the key tree, for flat and for nested keys."""
    if endpoints:
        asyncio.run(_measure(endpoints, endpoints))
        return
    for layout, make_key in LAYOUTS.items():
        with TemporaryDirectory() as directory:
            subject = Subject(backend, backend)
            flags = [f"--max-txn-ops={BATCH_KEYS}"]
            with closing(
                BenchCluster(subject, Path(directory), flags=flags)
            ) as cluster:
                member = cluster.leader()
                url = f"http://127.0.0.1:{member.port}"
                _fill(url, make_key, keys)
                member.stop()
                member.start()
                cluster.leader()
                asyncio.run(_measure(f"{keys:,} {layout} keys", url, member.pid))


def _fill(url: str, make_key: Callable[[int], bytes], keys: int) -> None:
    with revstore.connect(url, timeout_s=60) as store:
        for first in range(0, keys, BATCH_KEYS):
            numbers = range(first, min(first + BATCH_KEYS, keys))
            store.put_many((make_key(number), b"value") for number in numbers)


async def _measure(title: str, endpoints: str, *server_pids: int) -> None:
    def used_s() -> float:
        return time.process_time() + sum(map(cpu_s, server_pids))

    async with open_console(Flags(endpoints, command_timeout=60), port=0) as address:
        origin, token = address.split("/#token=")
        headers = {"Authorization": f"Bearer {token}"}
        async with aiohttp.ClientSession(
            headers=headers, raise_for_status=True
        ) as http:

            async def timed(step: str, route: str, **query: str) -> Any:
                start, start_cpu = time.perf_counter(), used_s()
                async with http.post(f"{origin}/api/{route}", json=query) as response:
                    page = await response.json()
                took_s = time.perf_counter() - start
                click.echo(
                    f"  {step:22}{took_s:6.3f} s  {used_s() - start_cpu:5.2f} s of CPU  "
                    f"{len(page['entries'])} entries"
                )
                return page

            click.echo(title)
            page = await timed("first page", "children")
            if page["next"]:
                await timed("second page", "children", start=page["next"])
            if folders := [each["key"] for each in page["entries"] if each["folder"]]:
                await timed("open a folder", "children", prefix=folders[-1])
            async with http.post(f"{origin}/api/revisions", json={}) as response:
                bounds = await response.json()
            earlier = max(int(bounds["oldest"]), int(bounds["current"]) - 2)
            await timed("at an older revision", "children", revision=str(earlier))
            await timed("first search results", "search", text="99")


if __name__ == "__main__":
    main()
