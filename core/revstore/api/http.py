"""Routes for plain HTTP requests.

The same routes serve HTTP/1.1 and HTTP/2, on the gRPC port or on a separate one. Paths
are registered before the server starts; unknown ones return etcd's 404.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from urllib.parse import parse_qs, urlsplit

import msgspec

from revstore.common import logs
from revstore.interfaces.transport import GiveUp, HttpAnswer, HttpBody
from revstore.interfaces.transport_tools import TEXT

_log = logs.get(__name__)

JSON = {"content-type": "application/json"}

ANY_HOST = ("*",)

CORS = {
    "access-control-allow-methods": "POST, GET, OPTIONS, PUT, DELETE",
    "access-control-allow-headers": "accept, content-type, authorization",
}
"""Methods allowed for other origins."""

WRONG_HOST = """\
The Host header {host!r} is not in --host-whitelist. Add it there, or use https.
A page in a browser could otherwise reach this server under a name of its own
(DNS rebinding).
"""


class HttpCall(msgspec.Struct, frozen=True):
    """A plain HTTP request."""

    method: str
    path: str
    """Path without the query."""
    query: Mapping[str, list[str]]
    headers: Mapping[str, str]
    """Headers by lower-case name; the first of repeated ones."""
    body: bytes
    answer: HttpAnswer

    def is_get(self) -> bool:
        """True for GET; other methods get 405."""
        if self.method == "GET":
            return True
        self.answer(405, {**TEXT, "allow": "GET"}, b"Method Not Allowed\n")
        return False

    def text(self, status: int, body: str) -> None:
        """Respond with text."""
        self.answer(status, TEXT, body.encode())

    def json(self, status: int, value: object) -> None:
        """Respond with JSON."""
        self.answer(status, JSON, msgspec.json.encode(value))


HttpFunction = Callable[[HttpCall], GiveUp | None]
"""Handles a request. Runs on the event loop and must not block."""


class HttpRoutes:
    """Request handlers by path.

    Requests without TLS must be for one of ``hosts`` (``host-whitelist``). ``origins``
    are the allowed CORS origins (``cors``).
    """

    def __init__(
        self, hosts: Sequence[str] = ANY_HOST, origins: Sequence[str] = ()
    ) -> None:
        self._hosts = frozenset(() if "*" in hosts else hosts)
        self._origins = frozenset(origins)
        self._functions: dict[str, HttpFunction] = {}
        self._prefixes: dict[str, HttpFunction] = {}
        self.on_drain: Callable[[], None] | None = None
        """Ends long-lived responses."""

    def register(self, path: str, function: HttpFunction) -> None:
        """Register a handler. A path with a trailing slash includes all below it.

        The last registration of a path counts.
        """
        (self._prefixes if path.endswith("/") else self._functions)[path] = function

    def serve(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes,
        answer: HttpAnswer,
        *,
        secure: bool = False,
    ) -> GiveUp | None:
        """Handle a request; ``secure`` if it came over TLS."""
        path, _, query = target.partition("?")
        once = _Once(answer)
        asked = parse_qs(query, keep_blank_values=True)
        call = HttpCall(method, path, asked, headers, body, once)
        if self._hosts and not secure:
            host = _parse_host(headers.get("host", ""))
            if host not in self._hosts:
                call.text(421, WRONG_HOST.format(host=host))
                return None
        once.headers = self._cors_headers(headers.get("origin", ""))
        if method == "OPTIONS" and self._origins:
            call.answer(200, {}, b"")
            return None
        function = self._functions.get(path) or self._below(path)
        if function is None:
            call.text(404, "404 page not found\n")
            return None
        try:
            return function(call)
        except Exception:
            _log.exception("unhandled exception in an HTTP handler", path=path)
            call.text(500, "Internal Server Error\n")
            return None

    def _cors_headers(self, origin: str) -> Mapping[str, str]:
        """Return the CORS headers for an origin."""
        allowed = "*" if "*" in self._origins else origin
        if allowed not in self._origins:
            return {}
        return {"access-control-allow-origin": allowed, **CORS}

    def drain(self) -> None:
        """End the call when the server stops."""
        if self.on_drain is not None:
            self.on_drain()

    def _below(self, path: str) -> HttpFunction | None:
        while "/" in path:
            path = path.rpartition("/")[0]
            handler = self._prefixes.get(path + "/")
            if handler is not None:
                return handler
        return None


def _parse_host(header: str) -> str:
    """Return the host without port, or an empty string if it is malformed."""
    try:
        return urlsplit(f"//{header}").hostname or ""
    except ValueError:
        return ""


class _Once:
    """Sends only the first response."""

    __slots__ = ("_answer", "headers")

    def __init__(self, answer: HttpAnswer) -> None:
        self._answer: HttpAnswer | None = answer
        self.headers: Mapping[str, str] = {}
        """Extra headers to add to the response."""

    def __call__(
        self, status: int, headers: Mapping[str, str], body: bytes | HttpBody
    ) -> None:
        response, self._answer = self._answer, None
        if response is not None:
            response(status, {**headers, **self.headers}, body)
