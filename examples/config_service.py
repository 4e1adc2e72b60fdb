"""A configuration service in which every instance caches the latest settings.

    pip install fastapi uvicorn
    STORE=http://127.0.0.1:2379 uvicorn config_service:app

Without STORE, the settings are kept in the "config" directory. If you add streaming
responses, start uvicorn with ``--timeout-graceful-shutdown 5``, because it
closes the store only after all responses have finished.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException, Response

import revstore.aio
from revstore import KeyValue, WatchCanceled
from revstore.aio import AsyncTypedStore, AsyncWatcher
from revstore.codecs import Json

Settings = dict[str, str | int | bool]
PREFIX = "config/"

cache: dict[str, KeyValue[Settings]] = {}
"""The latest settings for each service."""


def open_store() -> revstore.aio.AsyncOpening[AsyncTypedStore[Settings]]:
    """Open a directory, or connect to a server or cluster."""
    codec = Json[Settings](Settings)
    if "STORE" in os.environ:
        return revstore.aio.connect(os.environ["STORE"], codec=codec)
    return revstore.aio.open("config", codec=codec)


async def mirror(store: AsyncTypedStore[Settings], ready: asyncio.Event) -> None:
    """Keep ``cache`` in sync with the store."""
    while True:
        # Start the watch before reading, so that no event is missed in between.
        async with store.watch(prefix=PREFIX) as watcher:
            pairs = {
                pair.key.decode().removeprefix(PREFIX): pair
                async for pair in store.range(prefix=PREFIX)
            }
            cache.clear()
            cache.update(pairs)
            ready.set()
            try:
                await apply_events(watcher)
            except WatchCanceled:
                # The events we missed while disconnected were compacted; start over.
                continue


async def apply_events(watcher: AsyncWatcher[Settings]) -> None:
    """Update ``cache`` until the watch ends."""
    async for event in watcher:
        name = event.key.decode().removeprefix(PREFIX)
        if event.type == "put":
            cache[name] = event.kv
        else:
            cache.pop(name, None)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    """Keep the store open while the service runs."""
    async with open_store() as store, asyncio.TaskGroup() as tasks:
        app.state.store = store
        ready = asyncio.Event()
        task = tasks.create_task(mirror(store, ready))
        await ready.wait()
        yield
        task.cancel()


app = FastAPI(lifespan=lifespan)


@app.get("/{service}")
async def read(service: str, response: Response) -> Settings:
    """Return a service's settings; the ETag is their revision."""
    if service not in cache:
        raise HTTPException(404, f"no settings for {service}")
    response.headers["ETag"] = str(cache[service].mod_revision)
    return cache[service].value


@app.put("/{service}")
async def write(service: str, settings: Settings, if_revision: int = 0) -> int:
    """Replace a service's settings if they are still at ``if_revision``."""
    store: AsyncTypedStore[Settings] = app.state.store
    result = await store.replace(PREFIX + service, settings, if_revision=if_revision)
    if result is None:
        raise HTTPException(409, "the settings have changed; read them again")
    return result.revision
