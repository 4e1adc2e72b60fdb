"""Parses ``--auth-token`` and creates the token provider."""

from __future__ import annotations

import time
from collections.abc import Callable
from random import Random

from revstore.common.extras import install_hint
from revstore.errors import ConfigError
from revstore.interfaces.ports import Clock
from revstore_member.state.auth.tokens import SimpleTokens, TokenProvider

USAGE = "'simple' or 'jwt,sign-method=METHOD,pub-key=FILE,priv-key=FILE,ttl=5m'"
SIMPLE = ("simple", "simple,")


def make_tokens(
    spec: str, clock: Clock, random: Random, ttl_s: float, wall_now: Callable[[], float]
) -> TokenProvider:
    """Create the provider that ``spec`` describes, or raise ConfigError.

    Simple tokens use ``clock``, ``ttl_s`` and ``random``, which must be a
    ``SystemRandom`` outside of tests. JWTs use ``wall_now`` and their own TTL option.
    """
    if spec in SIMPLE:
        return SimpleTokens(clock, random, ttl_s=ttl_s)
    return _make_jwt(spec, wall_now)


def check_tokens(spec: str) -> None:
    """Validate ``spec`` and any key files it refers to."""
    if spec not in SIMPLE:
        _make_jwt(spec, time.time)


def _make_jwt(spec: str, wall_now: Callable[[], float]) -> TokenProvider:
    kind, _, text = spec.partition(",")
    if kind != "jwt":
        raise ConfigError(f"unknown auth-token {spec!r}; use {USAGE}")
    try:
        from revstore_member.state.auth.signed_tokens import SignedTokens
    except ImportError as exc:
        message = f"auth-token 'jwt' requires PyJWT: {install_hint('jwt')}"
        raise ConfigError(message) from exc
    options: dict[str, str] = {}
    for part in text.split(",") if text else ():
        name, equals, value = part.partition("=")
        if not equals or not name or name in options:
            raise ConfigError(f"invalid auth-token option {part!r}; use {USAGE}")
        options[name] = value
    return SignedTokens(options, wall_now)
