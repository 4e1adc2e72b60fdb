"""A configuration service in which every instance mirrors the latest settings.

    pip install fastapi uvicorn
    STORE=http://127.0.0.1:2379 uvicorn config_service:app

Without STORE, the settings are kept in the "config" directory. If you add streaming
responses, start uvicorn with ``--timeout-graceful-shutdown 5``, because it
closes the store only after all responses have finished.
"""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, asynccontextmanager

from fastapi import FastAPI, HTTPException, Response

import revstore.aio
from revstore.aio import AsyncMirror, AsyncStore, AsyncTypedStore
from revstore.codecs import Json
from revstore.errors import CodecError

Settings = dict[str, str | int | bool]

CATCH_UP_S = 5


def open_store() -> AbstractAsyncContextManager[AsyncStore]:
    """Open a directory, or connect to a server or cluster."""
    if "STORE" in os.environ:
        return revstore.aio.connect(os.environ["STORE"])
    return revstore.aio.open("config")


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    """Keep the store open, and its settings mirrored, while the service runs."""
    async with open_store() as store:
        app.state.config = config = store.namespace("config/", Json[Settings](Settings))
        async with config.mirror() as app.state.mirror:
            yield


app = FastAPI(lifespan=lifespan)


@app.get("/{service}")
async def read(service: str, response: Response) -> Settings:
    """Return a service's settings from memory; the ETag is their revision."""
    mirror: AsyncMirror[Settings] = app.state.mirror
    if not mirror.in_sync:
        raise HTTPException(503, "this instance has lost touch with the store")
    try:
        pair = mirror.get(service)
    except CodecError as error:
        # With this revision, a PUT can repair them.
        etag = {"ETag": str(error.revision)}
        raise HTTPException(500, "the stored settings are invalid", etag) from error
    if pair is None:
        raise HTTPException(404, f"no settings for {service}")
    response.headers["ETag"] = str(pair.mod_revision)
    return pair.value


@app.put("/{service}")
async def write(service: str, settings: Settings, if_revision: int = 0) -> int:
    """Replace a service's settings if they are still at ``if_revision``."""
    config: AsyncTypedStore[Settings] = app.state.config
    result = await config.replace(service, settings, if_revision=if_revision)
    if result is None:
        raise HTTPException(409, "the settings have changed; read them again")
    await show(result.revision)
    return result.revision


@app.patch("/{service}")
async def merge(service: str, changes: Settings) -> Settings:
    """Change some of a service's settings, and keep what others write meanwhile."""
    config: AsyncTypedStore[Settings] = app.state.config
    settings = await config.update(service, lambda old: (old or {}) | changes)
    await show()
    return settings


async def show(revision: int | None = None) -> None:
    """Let the writer's next read see its write; a mirror that lags longer answers 503."""
    mirror: AsyncMirror[Settings] = app.state.mirror
    await mirror.wait(revision, timeout_s=CATCH_UP_S)
