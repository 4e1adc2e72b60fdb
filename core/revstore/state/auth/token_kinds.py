"""Creates the token provider for ``--auth-token``.

Invariants:

1. The setting is validated completely: unknown kinds and options are errors.
2. The library for signed tokens is optional, and imported only if needed.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from random import Random

from revstore.errors import ConfigError
from revstore.interfaces.ports import Clock
from revstore.state.auth.tokens import SimpleTokens, TokenProvider

KINDS = "'simple' or 'jwt,sign-method=METHOD,pub-key=FILE,priv-key=FILE,ttl=5m'"


def make_tokens(
    spec: str,
    clock: Clock,
    random: Random,
    ttl_s: float,
    wall_now: Callable[[], float],
) -> TokenProvider:
    """Create the provider for a setting (etcd's ``--auth-token``).

    ``clock``, ``random`` and ``ttl_s`` are for simple tokens. ``random`` must be
    unpredictable (``random.SystemRandom()``), except in tests. Signed tokens contain
    times of ``wall_now``, and have their own option ``ttl``.

    Raises:
        ConfigError: an unknown kind or option, invalid keys, or a missing library.
    """
    kind, _comma, rest = spec.partition(",")
    if kind == "simple" and not rest:
        return SimpleTokens(clock, random, ttl_s=ttl_s)
    if kind != "jwt":
        raise ConfigError(f"auth-token {spec!r} is not known; use {KINDS}")
    try:
        from revstore.state.auth.signed_tokens import SignedTokens
    except ImportError as exc:
        raise ConfigError(
            "auth-token 'jwt' needs the package PyJWT, for other methods than HS* with "
            "the package cryptography; run: pip install 'pyjwt[crypto]', "
            "or use auth-token 'simple'"
        ) from exc
    return SignedTokens.from_options(_options(rest), wall_now)


def check_tokens(spec: str) -> None:
    """Check that a setting is valid, including the files that it names.

    Raises:
        ConfigError: as ``make_tokens``.
    """
    make_tokens(spec, _NoClock(), Random(0), 1.0, time.time)


class _NoClock:
    """A dummy clock for tokens that are never used."""

    def now(self) -> float:
        return 0.0


def _options(text: str) -> dict[str, str]:
    """Parse ``a=b,c=d``."""
    options: dict[str, str] = {}
    for part in text.split(",") if text else ():
        name, equals, value = part.partition("=")
        if not equals or not name or name in options:
            raise ConfigError(f"auth-token option {part!r} is not usable; use {KINDS}")
        options[name] = value
    return options
