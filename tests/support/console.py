"""A console on the test's event loop, and a client for its API."""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import dataclass

import aiohttp

from revstore_commands.console.server import open_console
from revstore_commands.ctl.commands import Flags
from tests.support.process import READY_S


@dataclass
class Api:
    http: aiohttp.ClientSession
    origin: str
    token: str

    def post(self, route, query=None, **headers):
        headers = {"Authorization": f"Bearer {self.token}", **headers}
        return self.http.post(
            f"{self.origin}/api/{route}",
            json=query or {},
            headers={name: value for name, value in headers.items() if value},
        )

    async def call(self, route, status=200, **query):
        """Return the response's document, or the last one of a stream."""
        async with self.post(route, query) as response:
            text = await response.text()
            assert response.status == status, text
            return json.loads(text.rstrip("\n").rpartition("\n")[2])

    async def error(self, route, status, **query):
        return (await self.call(route, status, **query))["error"]["kind"]

    async def names(self, route="children", **query):
        """Return the keys and folders on all pages."""
        found, start = [], ""
        while start is not None:
            page = await self.call(route, start=start, **query)
            found += [entry["key"] for entry in page["entries"]]
            start = page["next"]
        return found

    async def stream(self, route, **query):
        """Return all documents of a stream."""
        async with self.post(route, query) as response:
            return [json.loads(line) for line in (await response.text()).splitlines()]

    async def cluster(self, condition):
        """Wait for a state of the cluster; a probe can time out on a busy machine."""
        async with asyncio.timeout(READY_S):
            while True:
                async with self.post("cluster") as response:
                    state = await response.json()
                if "members" in state and condition(state):
                    return state
                await asyncio.sleep(0.05)


@asynccontextmanager
async def open_api(endpoints, *, allow_writes=False, **flags):
    settings = Flags(endpoints, **{"command_timeout": READY_S, **flags})
    async with (
        open_console(settings, port=0, allow_writes=allow_writes) as address,
        aiohttp.ClientSession() as http,
    ):
        yield Api(http, *address.split("/#token="))
