"""Keeps out the web pages that ``cors`` does not list.

A browser runs any site's code, and can reach ``localhost`` and private networks. It
sends a page's POST without asking the server first, so leaving out the CORS headers
would only hide the response. But it names the page in the ``Origin`` header of every
request other than a GET or a HEAD, and those two change nothing and return no keys.

An origin that equals the Host header gets no exception. The server has no pages of its
own, so such a page belongs to a site that has pointed its name here (DNS rebinding).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from revstore.common import logs

LOG = logs.get(__name__)

ANY_ORIGIN = "*"
NOT_LISTED = "requests from web pages are refused, unless --cors lists their origin"
LOGGED_ORIGINS_MAX = 16
"""A page can make up any number of origins, and must not fill the log."""
LOGGED_CHARACTERS_MAX = 256

_ALLOWED_REQUESTS = {
    "access-control-allow-methods": "POST, GET, OPTIONS, PUT, DELETE",
    "access-control-allow-headers": "accept, content-type, authorization",
}
_DEFAULT_PORT = re.compile(r"(http://.*):80|(https://.*):443")


class Origins:
    """The origins whose pages may call a listener."""

    def __init__(self, listed: Iterable[str]) -> None:
        self._listed = frozenset(map(_as_browsers_write, listed))
        self._logged: set[str] = set()

    def admit(self, origin: str) -> Mapping[str, str] | None:
        """Return the CORS headers for the response, or None to refuse the request.

        ``origin`` is empty for a request without that header.
        """
        if ANY_ORIGIN in self._listed:
            return {"access-control-allow-origin": ANY_ORIGIN, **_ALLOWED_REQUESTS}
        if not origin:
            return {}
        if origin in self._listed:
            allowed = {"access-control-allow-origin": origin, "vary": "origin"}
            return allowed | _ALLOWED_REQUESTS
        # The browser hides our response from the page, so the reason must be logged.
        if origin not in self._logged and len(self._logged) < LOGGED_ORIGINS_MAX:
            self._logged.add(origin)
            LOG.warn(NOT_LISTED, origin=origin[:LOGGED_CHARACTERS_MAX])
        return None


def _as_browsers_write(origin: str) -> str:
    """Return an origin in lowercase, without a final slash or a default port."""
    origin = origin.lower().rstrip("/")
    match = _DEFAULT_PORT.fullmatch(origin)
    return match[1] or match[2] if match else origin
