"""Keeps other web sites and other local users out.

- The Host check defeats DNS rebinding. Any port passes, so that a tunnel works.
- The Origin check rejects requests that another site's page makes.
- The token keeps out local users. It travels in a header and never in a cookie, which
  a browser would also send to every other port of this host.
"""

from __future__ import annotations

import hmac
import re

from aiohttp import web

from revstore_commands.console.wire import RejectedError

SECURITY_HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; base-uri 'none'; form-action 'none'; "
        "frame-ancestors 'none'; require-trusted-types-for 'script'; "
        "trusted-types 'none'"
    ),
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}

_LOOPBACK = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:[0-9]{1,5})?", re.IGNORECASE)


def check_site(request: web.Request) -> None:
    """Reject a request for another host, or from another site's page."""
    host = request.headers.get("Host", "")
    if not _LOOPBACK.fullmatch(host):
        raise RejectedError(403, "host", "open the console at 127.0.0.1 or localhost")
    if request.headers.get("Origin") not in (None, f"http://{host}"):
        raise RejectedError(403, "origin", "requests from other sites are rejected")


def check_token(request: web.Request, token: str) -> None:
    """Reject a request that lacks the token."""
    given = request.headers.get("Authorization", "").encode(errors="replace")
    if not hmac.compare_digest(given, f"Bearer {token}".encode()):
        raise RejectedError(401, "token", "open the address that 'revstore ui' printed")
