"""Simple tokens: random strings that a member keeps in memory for a limited time.

Invariants:

1. Tokens are not replicated. Each member creates the same tokens from the replicated
   Authenticate entries, and loses them when it stops.
2. A token expires ``ttl_s`` after its last use. The table is ordered by last use, which
   is also the order of expiry, so removing expired tokens is cheap.
3. The size of the table is limited. If it is full, the least recently used token is
   removed, and its user must authenticate again.
4. The random generator is an argument. Members use ``random.SystemRandom()``, because
   anyone who can guess a token has the permissions of its user.
"""

from __future__ import annotations

import string
from collections import OrderedDict
from collections.abc import Mapping
from random import Random
from typing import NamedTuple, Protocol

from revstore.errors import ConfigError
from revstore.interfaces.ports import Clock
from revstore.state.auth.info import AuthInfo

TOKEN_LETTERS = 16
TOKEN_TTL_S = 300.0
TOKENS_MAX = 100_000
INDEX_DIGITS_MAX = 20
"""Number of digits of the largest log index."""

BEARER = "Bearer "


class TokenProvider(Protocol):
    """Creates and verifies tokens."""

    def make_prefix(self) -> str:
        """Return the random part of a new token, which is sent in the log entry."""
        ...

    def assign(self, username: str, prefix: str, index: int, revision: int) -> str:
        """Return the token of a user who has authenticated.

        Raises:
            ApiError: this member cannot create tokens.
        """
        ...

    def find(self, token: str, revision: int) -> AuthInfo | None:
        """Return the user of a token; None if it is unknown. ``revision`` is the
        store's.

        Raises:
            ApiError: the token was created at an older auth revision.
        """
        ...

    def invalidate_user(self, username: str) -> None:
        """Invalidate the tokens of a user."""
        ...

    def clear(self) -> None:
        """Invalidate all tokens."""
        ...


class _Token(NamedTuple):
    username: str
    deadline: float


class SimpleTokens:
    """Tokens of sixteen random letters, a dot and a log index, which expire when
    unused.

    The index is that of the entry before the one that creates the token, as in etcd:
    etcd members must create the same token.
    """

    def __init__(
        self,
        clock: Clock,
        random: Random,
        *,
        ttl_s: float = TOKEN_TTL_S,
        tokens_max: int = TOKENS_MAX,
    ) -> None:
        if ttl_s <= 0 or tokens_max <= 0:
            raise ConfigError(
                f"auth token ttl {ttl_s} s and token bound {tokens_max} "
                "must both be positive"
            )
        self._clock = clock
        self._random = random
        self._ttl_s = ttl_s
        self._tokens_max = tokens_max
        self._tokens: OrderedDict[str, _Token] = OrderedDict()

    def __len__(self) -> int:
        return len(self._tokens)

    def make_prefix(self) -> str:
        """Return sixteen random letters."""
        return "".join(self._random.choices(string.ascii_letters, k=TOKEN_LETTERS))

    def assign(self, username: str, prefix: str, index: int, revision: int) -> str:
        """Create and store a token."""
        token = f"{prefix}.{index}"
        now = self._clock.now()
        self._drop_expired(now)
        self._tokens[token] = _Token(username, now + self._ttl_s)
        self._tokens.move_to_end(token)
        if len(self._tokens) > self._tokens_max:
            self._tokens.popitem(last=False)
        return token

    def find(self, token: str, revision: int) -> AuthInfo | None:
        """Return the user at the current auth revision, and restart the TTL."""
        now = self._clock.now()
        self._drop_expired(now)
        entry = self._tokens.get(token)
        if entry is None:
            return None
        self._tokens[token] = _Token(entry.username, now + self._ttl_s)
        self._tokens.move_to_end(token)
        return AuthInfo(entry.username, revision)

    def _drop_expired(self, now: float) -> None:
        tokens = self._tokens
        while tokens:
            token, oldest = next(iter(tokens.items()))
            if oldest.deadline > now:
                return
            del tokens[token]

    def invalidate_user(self, username: str) -> None:
        """Invalidate the tokens of a user."""
        mine = [key for key, item in self._tokens.items() if item.username == username]
        for token in mine:
            del self._tokens[token]

    def clear(self) -> None:
        """Invalidate all tokens."""
        self._tokens.clear()


def token_of(metadata: Mapping[str, str]) -> str | None:
    """Return the token of a request; None if it has none.

    It is in ``token`` or else in ``authorization``, with or without the word Bearer.
    """
    text = metadata.get("token")
    if text is None:
        text = metadata.get("authorization")
    if text is None:
        return None
    return text.removeprefix(BEARER)


def token_index(metadata: Mapping[str, str]) -> int:
    """Return the index of the entry that created a simple token; 0 if there is none."""
    token = token_of(metadata)
    if token is None:
        return 0
    digits = token.rpartition(".")[2]
    if len(digits) <= INDEX_DIGITS_MAX and digits.isascii() and digits.isdecimal():
        return int(digits) + 1
    return 0


def looks_simple(token: str) -> bool:
    """Return whether a token has the form of a simple token, even if it is unknown."""
    letters, dot, index = token.partition(".")
    return (
        bool(dot)
        and len(letters) == TOKEN_LETTERS
        and letters.isascii()
        and letters.isalpha()
        and index.isascii()
        and index.isdigit()
    )
