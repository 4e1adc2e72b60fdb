"""Routes for plain HTTP requests.

The same routes serve HTTP/1.1 and HTTP/2, on the gRPC port or on a separate one. Paths
are registered before the server starts; unknown paths get a 404, as in etcd.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from urllib.parse import parse_qs, urlsplit

import msgspec
from msgspec.structs import replace

from revstore.common import logs
from revstore.errors import PluginError
from revstore.interfaces.transport import (
    GiveUp,
    HttpAnswer,
    HttpBody,
    HttpReply,
    HttpUpload,
    OnRoom,
)
from revstore.interfaces.transport_tools import TEXT
from revstore_member.api.origins import NOT_LISTED, Origins
from revstore_member.state.observers import Observers

_log = logs.get(__name__)

JSON = {"content-type": "application/json"}

ANY_HOST = ("*",)

HOST_NOT_ALLOWED = """\
The Host header {host!r} is not in --host-whitelist. Add it there, or use https.
This check protects against DNS rebinding attacks.
"""


class HttpCall(msgspec.Struct, frozen=True):
    """A plain HTTP request."""

    method: str
    path: str
    """The path, without the query string."""
    query: Mapping[str, list[str]]
    headers: Mapping[str, str]
    """The first value for each header, keyed by lowercase name."""
    body: bytes
    respond: HttpAnswer
    claim_room: Callable[[int, OnRoom], bool] | None = None
    """See ``Call.claim_room``; None if the transport has no such limit."""
    upload: HttpUpload | None = None
    """Replaces ``body`` if that is still arriving; only for ``HttpRoutes.upload_paths``."""

    def require_get(self) -> bool:
        """Return True for GET; otherwise respond with 405 and return False."""
        if self.method == "GET":
            return True
        self.respond(405, {**TEXT, "allow": "GET"}, b"Method Not Allowed\n")
        return False

    def text(self, status: int, body: str) -> None:
        self.respond(status, TEXT, body.encode())

    def json(self, status: int, value: object) -> None:
        self.respond(status, JSON, msgspec.json.encode(value))


HttpFunction = Callable[[HttpCall], GiveUp | None]
"""Handles a request. Runs on the event loop and must not block."""


class HttpRoutes:
    """Maps paths to request handlers.

    Plaintext requests must target one of ``hosts`` (``host-whitelist``). A request
    with an Origin header must come from one of ``origins`` (``cors``). With
    ``accepts_options``, every OPTIONS request succeeds, as on etcd's client port.
    """

    def __init__(
        self,
        hosts: Sequence[str] = ANY_HOST,
        origins: Sequence[str] = (),
        *,
        accepts_options: bool = False,
    ) -> None:
        self._hosts = frozenset(() if "*" in hosts else hosts)
        self._origins = Origins(origins)
        self._accepts_options = accepts_options
        self._handlers: dict[str, HttpFunction] = {}
        self.upload_paths: set[str] = set()
        """The paths whose handlers are called while the body is still arriving."""
        self.draining: Observers[[]] = Observers()
        """The server is shutting down, so long-lived responses must end."""

    def register(self, path: str, handler: HttpFunction) -> None:
        """Add a handler. A trailing slash matches the whole subtree.

        Raises: PluginError if the path has one already.
        """
        if path in self._handlers:
            raise PluginError(f"the HTTP path {path!r} is registered twice")
        self._handlers[path] = handler

    def serve(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes,
        respond: HttpAnswer,
        *,
        secure: bool = False,
    ) -> GiveUp | None:
        """Handle a request; ``secure`` indicates that it arrived over TLS."""
        if self._hosts and not secure:
            host = _parse_host(headers.get("host", ""))
            if host not in self._hosts:
                respond(421, TEXT, HOST_NOT_ALLOWED.format(host=host).encode())
                return None
        origin = headers.get("origin", "")
        cors = self._origins.admit(origin)
        if cors is None:
            respond(403, TEXT, f"revstore: {NOT_LISTED}\n".encode())
            return None
        responded = False

        def respond_once(
            status: int, headers: Mapping[str, str], body: bytes | HttpBody
        ) -> None:
            nonlocal responded
            if not responded:
                responded = True
                respond(status, {**headers, **cors}, body)

        path, _, query = target.partition("?")
        params = parse_qs(query, keep_blank_values=True)
        call = HttpCall(method, path, params, headers, body, respond_once)
        if isinstance(respond, HttpReply):
            call = replace(call, claim_room=respond.claim_room, upload=respond.upload)
        if method == "OPTIONS" and (origin or self._accepts_options):
            call.respond(200, {}, b"")
            return None
        handler = self._handlers.get(path)
        prefix = path
        while handler is None and "/" in prefix:
            prefix = prefix.rpartition("/")[0]
            handler = self._handlers.get(prefix + "/")
        if handler is None:
            call.text(404, "404 page not found\n")
            return None
        try:
            return handler(call)
        except Exception:
            _log.exception("unhandled exception in an HTTP handler", path=path)
            call.text(500, "Internal Server Error\n")
            return None

    def drain(self) -> None:
        """Called when the server is shutting down."""
        self.draining.notify()


def _parse_host(header: str) -> str:
    """Return the host without its port, or an empty string if it is malformed."""
    try:
        return urlsplit(f"//{header}").hostname or ""
    except ValueError:
        return ""
