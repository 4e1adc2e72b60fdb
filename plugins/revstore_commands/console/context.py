"""The connections that the API's handlers share."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial

import aiohttp

from revstore.client import AsyncClient
from revstore.client.raw import cancel_all, open_client, parse_endpoints
from revstore_commands.console.members import Prober
from revstore_commands.console.monitor import Monitor
from revstore_commands.console.runs import Runs
from revstore_commands.console.scrape import Scraper
from revstore_commands.ctl.commands import DEFAULT_ENDPOINT, Flags
from revstore_commands.ctl.commands.session import credentials_for, tls_for


@dataclass(frozen=True)
class Context:
    """A running console's view of the cluster."""

    client: AsyncClient
    """Talks only to the endpoints that the user gave."""
    monitor: Monitor
    user: str
    allow_writes: bool
    source: str = field(default="", kw_only=True)
    """See ``Flags.source``."""
    runs: Runs = field(kw_only=True)


@asynccontextmanager
async def open_context(flags: Flags, allow_writes: bool) -> AsyncIterator[Context]:
    """Connect as ``revstore ctl`` does, but without waiting for the cluster."""
    tls = tls_for(flags)
    user, password = credentials_for(flags)
    connect = partial(
        open_client,
        parse_endpoints(flags.endpoints or DEFAULT_ENDPOINT, secure=bool(tls)),
        user=user,
        password=password,
        tls=tls,
        timeout_s=flags.command_timeout,
        connect_timeout_s=flags.dial_timeout,
        wait=False,
    )
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        client = await enter(await connect())
        probing = await enter(await connect())
        scraper = Scraper(await enter(aiohttp.ClientSession()), tls)
        monitor = Monitor(Prober(probing, scraper, flags.dial_timeout))
        stack.push_async_callback(cancel_all, [asyncio.create_task(monitor.run())])
        runs = Runs(flags)
        yield Context(
            client, monitor, user, allow_writes, source=flags.source, runs=runs
        )
