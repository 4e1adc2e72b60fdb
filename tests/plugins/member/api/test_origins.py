"""Only the web pages that ``cors`` lists reach a handler."""

from __future__ import annotations

from itertools import count

import pytest

from revstore_member.api import origins
from revstore_member.api.http import HttpRoutes
from tests.support.config import load

APP = "https://app.example"
STRANGERS = [
    "null",
    "http://db.example:2379",
    "http://localhost:2379",
    "http://app.example",
    f"{APP}:8443",
    f"{APP}.shop.example",
    "https://sub.app.example",
    "*",
]
PATH_NUMBERS = count()


def request(routes, method, origin=None):
    """Return the status, and the origin that may read the response."""
    responses = []
    headers = {"host": "db.example:2379"} | ({"origin": origin} if origin else {})
    path = f"/path{next(PATH_NUMBERS)}"
    routes.register(path, lambda call: call.text(204, ""))
    routes.serve(method, path, headers, b"", lambda *parts: responses.append(parts))
    ((status, fields, _),) = responses
    return status, fields.get("access-control-allow-origin")


@pytest.mark.parametrize("method", ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS"])
@pytest.mark.parametrize("flags", [[], ["--cors="], [f"--cors={APP}"]])
def test_unlisted_origins_are_refused(method, flags):
    """An empty list admits no page, and programs are served under any list."""
    routes = HttpRoutes(origins=load(*flags).config.cors)
    assert {request(routes, method, origin) for origin in STRANGERS} == {(403, None)}
    assert request(routes, method) == (204, None)


@pytest.mark.parametrize("listed", [APP, f"{APP}/", f"{APP}:443", APP.upper(), "*"])
def test_listed_origin_is_served(listed):
    """Its preflight succeeds too, however the list spells it."""
    routes, allowed = HttpRoutes(origins=[listed]), "*" if listed == "*" else APP
    assert request(routes, "POST", APP) == (204, allowed)
    assert request(routes, "OPTIONS", APP) == (200, allowed)


def test_options_without_an_origin():
    """HAProxy's default health check keeps passing on a client port."""
    assert request(HttpRoutes(accepts_options=True), "OPTIONS") == (200, None)


def test_refusals_cannot_fill_the_log(monkeypatch):
    """Each origin is logged once, up to a limit."""
    logged, routes = [], HttpRoutes()
    monkeypatch.setattr(
        type(origins.LOG), "warn", lambda _, text, origin: logged.append(origin)
    )
    sites = [f"https://{number}.example" for number in range(100)]
    for site in sorted(sites * 2, key=sites.index):
        assert request(routes, "POST", site) == (403, None)
    assert logged == sites[: origins.LOGGED_ORIGINS_MAX]


@pytest.mark.parametrize("listed", ["*", "null", "app.example", "https://*.example"])
def test_doubtful_lists_warn(listed):
    """They admit every site, or none."""
    (warning,) = load(f"--cors={APP},{listed}").warnings
    assert f"cors {listed!r}" in warning
