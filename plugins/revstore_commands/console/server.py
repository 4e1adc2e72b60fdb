"""The console's HTTP server: static files, the JSON API, and the guards around both."""

from __future__ import annotations

import errno
import logging
import secrets
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from aiohttp import web
from aiohttp.http import HttpProcessingError

from revstore.errors import ApiError, Code, ConfigError, RevstoreError, UsageError
from revstore_commands.console import api, guard
from revstore_commands.console.context import Context, open_context
from revstore_commands.console.wire import Json, Query, RejectedError, describe_error
from revstore_commands.ctl.commands import Flags

HOST = "127.0.0.1"
DEFAULT_PORT = 2390
BODY_BYTES_MAX = 64 << 20
SHUTDOWN_S = 0.2
STATIC = Path(__file__).with_name("static")
CONTENT_TYPES = {
    ".html": "text/html",
    ".css": "text/css",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
}
"""Not left to ``mimetypes``: a browser rejects a module if the system's is wrong."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


@asynccontextmanager
async def open_console(
    flags: Flags, *, port: int | None = None, allow_writes: bool = False
) -> AsyncIterator[str]:
    """Serve the console during a with block; yield its address, with the token.

    The cluster may be down; the pages say so.

    Raises:
        ConfigError: the port is in use, or a TLS file is unusable.
        UsageError: a flag is invalid.
    """
    token = secrets.token_urlsafe(32)
    async with AsyncExitStack() as stack:
        listener = stack.enter_context(_listen(port))
        context = await stack.enter_async_context(open_context(flags, allow_writes))
        runner = web.AppRunner(
            _make_app(context, token),
            access_log=None,
            logger=_make_logger(),
            shutdown_timeout=SHUTDOWN_S,
            # Stop a scan or a watch as soon as the page has left.
            handler_cancellation=True,
        )
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.SockSite(runner, listener).start()
        # A browser never sends the fragment, in a request or in a Referer.
        yield f"http://{HOST}:{listener.getsockname()[1]}/#token={token}"


def _listen(port: int | None) -> socket.socket:
    try:
        return socket.create_server((HOST, DEFAULT_PORT if port is None else port))
    except OSError as exc:
        if port is None and exc.errno == errno.EADDRINUSE:
            return _listen(0)
        raise ConfigError(
            f"cannot listen on port {port} ({exc.strerror}); choose another with --port"
        ) from exc


def _make_logger() -> logging.Logger:
    """Return a logger that omits malformed requests, whose headers aiohttp quotes."""

    def is_bug(record: logging.LogRecord) -> bool:
        error = record.exc_info[1] if record.exc_info else None
        return not isinstance(error, HttpProcessingError)

    logger = logging.Logger("revstore.console", logging.ERROR)
    logger.addFilter(is_bug)
    return logger


def _make_app(context: Context, token: str) -> web.Application:
    app = web.Application(middlewares=[_guard], client_max_size=BODY_BYTES_MAX)
    app.on_response_prepare.append(_add_headers)
    for name, route in api.ROUTES.items():
        app.router.add_post(f"/api/{name}", partial(_call, context, token, route))
    for path in STATIC.rglob("*"):
        if path.suffix in CONTENT_TYPES:
            name = path.relative_to(STATIC).as_posix().removesuffix("index.html")
            send = partial(_send_file, path.read_bytes(), CONTENT_TYPES[path.suffix])
            app.router.add_get(f"/{name}", send)
    return app


@web.middleware
async def _guard(request: web.Request, handler: Handler) -> web.StreamResponse:
    try:
        guard.check_site(request)
        return await handler(request)
    except RevstoreError as error:
        return _error_response(error)


async def _add_headers(request: web.Request, response: web.StreamResponse) -> None:
    response.headers.update(guard.SECURITY_HEADERS)


async def _send_file(body: bytes, content_type: str, _: web.Request) -> web.Response:
    return web.Response(body=body, content_type=content_type, charset="utf-8")


async def _call(
    context: Context, token: str, route: api.Route, request: web.Request
) -> web.StreamResponse:
    guard.check_token(request, token)
    if route.writes and not context.allow_writes:
        message = "the console is read-only; restart it with --allow-writes"
        raise RejectedError(403, "read-only", message)
    try:
        query = msgspec.json.decode(
            await request.read(), type=route.query, strict=False
        )
    except (msgspec.DecodeError, UnicodeError) as exc:
        raise UsageError(f"invalid request: {exc}") from exc
    try:
        return await _answer(context, route, query, request)
    except RevstoreError as error:
        return _error_response(error, route.needs(query))


async def _answer(
    context: Context, route: api.Route, query: Query, request: web.Request
) -> web.StreamResponse:
    needs = route.needs(query)
    try:
        return await _respond(request, route.function(context, query), needs)
    except ApiError as error:
        has_others = len(context.client.endpoints) > 1
        if route.writes or error.code != Code.DEADLINE_EXCEEDED or not has_others:
            raise
    # A member did not respond, and the client now prefers the others.
    return await _respond(request, route.function(context, query), needs)


async def _respond(
    request: web.Request, result: Awaitable[Json] | AsyncGenerator[Json], needs: str
) -> web.StreamResponse:
    if isinstance(result, AsyncGenerator):
        return await _stream(request, result, needs)
    return _json_response(await result)


async def _stream(
    request: web.Request, items: AsyncGenerator[Json], needs: str
) -> web.StreamResponse:
    """Send one JSON document per line. An error is the last of them."""
    response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson"})
    with suppress(ConnectionError):
        async with aclosing(items):
            await response.prepare(request)
            try:
                async for item in items:
                    await response.write(msgspec.json.encode(item) + b"\n")
            except RevstoreError as error:
                last = {"error": describe_error(error, needs)[1]}
                await response.write(msgspec.json.encode(last) + b"\n")
    return response


def _error_response(error: RevstoreError, needs: str = "") -> web.Response:
    status, body = describe_error(error, needs)
    return _json_response({"error": body}, status)


def _json_response(document: Any, status: int = 200) -> web.Response:
    body = msgspec.json.encode(document)
    return web.Response(body=body, status=status, content_type="application/json")
