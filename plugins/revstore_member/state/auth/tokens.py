"""Simple tokens: random strings that a member keeps in memory for a limited time.

Tokens are never persisted. Each member derives the same tokens from the replicated
Authenticate entries, and forgets them on restart.
"""

from __future__ import annotations

import re
import string
from abc import ABC, abstractmethod
from collections import OrderedDict
from collections.abc import Callable, Mapping
from random import Random

import msgspec

from revstore.errors import ConfigError
from revstore.interfaces.ports import Clock
from revstore_member.state.auth.info import AuthInfo, OutsideLogin

TOKEN_LETTERS = 16
TOKEN_TTL_S = 300.0
TOKENS_MAX = 100_000
INDEX_DIGITS_MAX = 20
"""Number of digits in the largest log index."""


class TokenProvider(ABC):
    """Issues and verifies tokens. The defaults are for stateless tokens."""

    def make_prefix(self) -> str:
        """Return the random part of a new token, which is sent in the log entry."""
        return ""

    @abstractmethod
    def assign(
        self,
        username: str,
        prefix: str,
        index: int,
        revision: int,
        outside: OutsideLogin | None = None,
    ) -> str:
        """Issue a token. Raises ApiError if this member cannot sign tokens."""

    @abstractmethod
    def find(self, token: str, revision: int) -> AuthInfo | None:
        """Return the user at the current auth revision, or None for an invalid token.

        Raises:
            ApiError: AUTH_OLD_REVISION, if the token is bound to an older revision.
        """

    def peek(self, token: str, revision: int) -> AuthInfo | None:
        """Like ``find``, but the token does not count as used."""
        return self.find(token, revision)

    def shorten(self, token: str, by_s: float) -> None:  # noqa: B027 - optional
        """Let a token that was just assigned expire earlier, if it is stored here."""

    def invalidate_user(self, username: str) -> None:  # noqa: B027 - optional
        """Invalidate a user's tokens."""

    def invalidate_outside(  # noqa: B027 - optional
        self, is_refused: Callable[[OutsideLogin], object]
    ) -> None:
        """Invalidate the tokens of the outside logins that would now be refused."""

    def clear(self) -> None:  # noqa: B027 - optional
        """Invalidate all tokens."""


class _Token(msgspec.Struct):
    info: AuthInfo
    """As last returned; most calls can use it again."""
    deadline: float


class SimpleTokens(TokenProvider):
    """Tokens of the form ``<16 letters>.<index>`` that expire when left unused.

    The index is one less than the Authenticate entry's, so that etcd members in the
    same cluster derive the same token.
    """

    def __init__(self, clock: Clock, random: Random, ttl_s: float) -> None:
        if ttl_s <= 0:
            raise ConfigError(f"auth token TTL must be positive, not {ttl_s}")
        self._clock = clock
        self._random = random
        self._ttl_s = ttl_s
        self._tokens: OrderedDict[str, _Token] = OrderedDict()
        """In LRU order, which is also the order of expiry."""

    def __len__(self) -> int:
        return len(self._tokens)

    def make_prefix(self) -> str:
        return "".join(self._random.choices(string.ascii_letters, k=TOKEN_LETTERS))

    def assign(
        self,
        username: str,
        prefix: str,
        index: int,
        revision: int,
        outside: OutsideLogin | None = None,
    ) -> str:
        token = f"{prefix}.{index}"
        now = self._clock.now()
        self._drop_expired(now)
        self._tokens[token] = _Token(
            AuthInfo(username, revision, outside), now + self._ttl_s
        )
        self._tokens.move_to_end(token)
        if len(self._tokens) > TOKENS_MAX:
            self._tokens.popitem(last=False)
        return token

    def find(self, token: str, revision: int) -> AuthInfo | None:
        now = self._clock.now()
        entry = self._tokens.get(token)
        if entry is None or entry.deadline <= now:
            self._drop_expired(now)
            return None
        info = entry.info
        # Only a new login can show that an outside account has been closed.
        if info.outside is None:
            entry.deadline = now + self._ttl_s
            self._tokens.move_to_end(token)
        if info.revision != revision:
            info = entry.info = AuthInfo(info.username, revision, info.outside)
        return info

    def peek(self, token: str, revision: int) -> AuthInfo | None:
        entry = self._tokens.get(token)
        if entry is None or entry.deadline <= self._clock.now():
            return None
        return AuthInfo(entry.info.username, revision, entry.info.outside)

    def shorten(self, token: str, by_s: float) -> None:
        self._tokens[token].deadline -= by_s

    def _drop_expired(self, now: float) -> None:
        tokens = self._tokens
        while tokens and next(iter(tokens.values())).deadline <= now:
            tokens.popitem(last=False)

    def invalidate_user(self, username: str) -> None:
        for token in [
            t for t, e in self._tokens.items() if e.info.username == username
        ]:
            del self._tokens[token]

    def invalidate_outside(self, is_refused: Callable[[OutsideLogin], object]) -> None:
        for token, entry in list(self._tokens.items()):
            if entry.info.outside is not None and is_refused(entry.info.outside):
                del self._tokens[token]

    def clear(self) -> None:
        self._tokens.clear()


def get_token(metadata: Mapping[str, str]) -> str | None:
    """Return a request's token, if any, without the optional Bearer prefix."""
    text = metadata.get("token")
    if text is None:
        text = metadata.get("authorization")
    return None if text is None else text.removeprefix("Bearer ")


def token_index(metadata: Mapping[str, str]) -> int:
    """Return the index of the entry that issued a simple token, or 0."""
    token = get_token(metadata)
    if token is None:
        return 0
    digits = token.rpartition(".")[2]
    if len(digits) <= INDEX_DIGITS_MAX and digits.isascii() and digits.isdecimal():
        return int(digits) + 1
    return 0


def looks_simple(token: str) -> bool:
    """Return whether a string is a well-formed simple token."""
    return re.fullmatch(rf"[A-Za-z]{{{TOKEN_LETTERS}}}\.[0-9]+", token) is not None
