"""JSON web tokens (RFC 7519), which can be verified with a public key.

Claims: ``username``, ``revision`` (the auth revision at which the token was created)
and ``exp``.

Invariants:

1. The configuration determines the signing method, not the header of a token.
2. A token that is older than the last change of users or roles is rejected for all
   requests. etcd rejects it only for requests on keys. But an administrator's old token
   must not work after the password was changed.
3. Signed tokens cannot be revoked individually; rule 2 revokes all at once.
4. PyJWT is optional, so only ``token_kinds`` imports this module, and only if needed.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from revstore import errors
from revstore.common import logs
from revstore.common.durations import parse_seconds
from revstore.errors import ApiError, ConfigError
from revstore.state.auth.info import AuthInfo

jwt: Any = importlib.import_module("jwt")

LOG = logs.get(__name__)

VERIFY_ONLY = ApiError(
    errors.Code.UNKNOWN, "auth: token signing attempted with verify-only key"
)

TTL_DEFAULT_S = 300.0

OPTIONS = frozenset({"sign-method", "pub-key", "priv-key", "ttl"})

SYMMETRIC = frozenset({"HS256", "HS384", "HS512"})
ASYMMETRIC = frozenset(
    {"RS256", "RS384", "RS512", "PS256", "PS384", "PS512"}
    | {"ES256", "ES384", "ES512", "EdDSA"}
)


class SignedTokens:
    """Creates and verifies signed tokens; stores none of them."""

    def __init__(
        self,
        method: str,
        *,
        verify_key: Any,
        sign_key: Any,
        ttl_s: float,
        wall_now: Callable[[], float],
    ) -> None:
        self._method = method
        self._verify_key = verify_key
        self._sign_key = sign_key
        self._ttl_s = ttl_s
        self._wall_now = wall_now

    @classmethod
    def from_options(
        cls, options: Mapping[str, str], wall_now: Callable[[], float]
    ) -> SignedTokens:
        """Load the keys from the options ``sign-method``, ``pub-key``, ``priv-key`` and
        ``ttl``.

        Raises:
            ConfigError: an option is missing or invalid, or a key does not fit the
                method.
        """
        for name in sorted(set(options) - OPTIONS):
            LOG.warn("auth-token jwt has no such option", option=name)
        method = options.get("sign-method", "")
        if method not in SYMMETRIC | ASYMMETRIC:
            known = ", ".join(sorted(SYMMETRIC | ASYMMETRIC))
            raise ConfigError(
                f"auth-token jwt does not support sign-method={method}; use one of "
                f"{known}"
            )
        sign_key, verify_key = _keys(method, options)
        return cls(
            method,
            verify_key=verify_key,
            sign_key=sign_key,
            ttl_s=_ttl_s(options.get("ttl", "")),
            wall_now=wall_now,
        )

    def make_prefix(self) -> str:
        """Return an empty prefix: signed tokens need no random part."""
        return ""

    def assign(self, username: str, prefix: str, index: int, revision: int) -> str:
        """Create a token.

        Raises:
            ApiError: this member has no private key.
        """
        if self._sign_key is None:
            raise VERIFY_ONLY.fresh()
        claims = {
            "username": username,
            "revision": revision,
            "exp": int(self._wall_now() + self._ttl_s),
        }
        return str(jwt.encode(claims, self._sign_key, algorithm=self._method))

    def find(self, token: str, revision: int) -> AuthInfo | None:
        """Verify signature, expiry and auth revision.

        Raises:
            ApiError: AUTH_OLD_REVISION.
        """
        try:
            claims = jwt.decode(
                token,
                self._verify_key,
                algorithms=[self._method],
                options={"require": ["exp"], "verify_exp": False},
            )
        except jwt.PyJWTError:
            return None
        username, made_at = claims.get("username"), claims.get("revision")
        expires = claims["exp"]
        if not isinstance(username, str) or not _is_number(made_at):
            return None
        if not _is_number(expires) or expires <= self._wall_now():
            return None
        if made_at < revision:
            raise errors.AUTH_OLD_REVISION.fresh()
        return AuthInfo(username, revision)

    def invalidate_user(self, username: str) -> None:
        """Do nothing: the caller also increases the auth revision."""

    def clear(self) -> None:
        """Do nothing: no tokens are stored."""


def _is_number(value: object) -> bool:
    """Return whether a JSON value is a number; true and false are not."""
    return isinstance(value, int | float) and not isinstance(value, bool)


def _keys(method: str, options: Mapping[str, str]) -> tuple[Any, Any]:
    """Return (signing key or None, verification key)."""
    private, public = _read(options, "priv-key"), _read(options, "pub-key")
    if method in SYMMETRIC:
        # A secret must be private: anyone who can read it can sign tokens.
        if not private:
            raise ConfigError(
                f"auth-token jwt with {method} needs a secret: priv-key=FILE"
            )
        secret = _prepared(method, "priv-key", private)
        return secret, secret
    if private is None and public is None:
        raise ConfigError(
            f"auth-token jwt with {method} needs priv-key=FILE to create tokens or "
            "pub-key=FILE to verify them"
        )
    if method not in jwt.algorithms.get_default_algorithms():
        raise ConfigError(
            f"auth-token jwt with {method} needs the package cryptography; "
            "run: pip install 'pyjwt[crypto]'"
        )
    sign_key = verify_key = None
    if private is not None:
        sign_key = _prepared(method, "priv-key", private)
        if not _is_private(sign_key):
            raise ConfigError("auth-token jwt: the file of priv-key is a public key")
        verify_key = sign_key.public_key()
    if public is not None:
        verify_key = _prepared(method, "pub-key", _public_part(public))
        if _is_private(verify_key):
            raise ConfigError(
                "auth-token jwt: the file of pub-key is a private key; give it as "
                "priv-key, or its public half"
            )
    if sign_key is not None:
        _check_pair(method, sign_key, verify_key)
    return sign_key, verify_key


def _prepared(method: str, option: str, key: Any) -> Any:
    """Convert a key to the form that the library uses."""
    try:
        return jwt.get_algorithm_by_name(method).prepare_key(key)
    except (ValueError, TypeError, jwt.PyJWTError) as exc:
        kind = "secret" if method in SYMMETRIC else "key"
        raise ConfigError(
            f"auth-token jwt: the file of {option} holds no {kind} for {method}; "
            f"use another file or another sign-method ({_KEY_OF[method[:2]]})"
        ) from exc


_KEY_OF = {
    "HS": "HS takes random bytes that only the members know, not a PEM file",
    "RS": "RS and PS take RSA keys",
    "PS": "RS and PS take RSA keys",
    "ES": "ES256 takes a key on the curve P-256, ES384 on P-384, ES512 on P-521",
    "Ed": "EdDSA takes Ed25519 keys",
}


def _is_private(key: Any) -> bool:
    return hasattr(key, "private_bytes")


def _public_part(data: bytes) -> Any:
    """Return the public key of a certificate, or the data unchanged."""
    if b"-----BEGIN CERTIFICATE" not in data:
        return data
    x509: Any = importlib.import_module("cryptography.x509")
    try:
        return x509.load_pem_x509_certificate(data).public_key()
    except ValueError as exc:
        raise ConfigError(f"auth-token jwt: pub-key is no certificate: {exc}") from exc


def _check_pair(method: str, sign_key: Any, verify_key: Any) -> None:
    """Check that tokens signed with one key can be verified with the other."""
    try:
        probe = jwt.encode({}, sign_key, algorithm=method)
        jwt.decode(probe, verify_key, algorithms=[method])
    except (ValueError, TypeError, jwt.PyJWTError) as exc:
        raise ConfigError(
            "auth-token jwt: the keys of priv-key and pub-key do not match, or are "
            f"not for {method}"
        ) from exc


def _read(options: Mapping[str, str], name: str) -> bytes | None:
    path = options.get(name)
    if path is None:
        return None
    try:
        return Path(path).read_bytes()
    except OSError as exc:
        raise ConfigError(f"auth-token jwt: cannot read {name}={path}: {exc}") from exc


def _ttl_s(text: str) -> float:
    """Parse a duration such as ``5m`` or ``1h30m``."""
    try:
        ttl_s = parse_seconds(text) if text else TTL_DEFAULT_S
    except ValueError as exc:
        raise ConfigError(f"auth-token jwt: ttl: {exc}") from exc
    if ttl_s <= 0:
        # etcd starts with such a setting, too.
        logs.get(__name__).warn("auth-token jwt: every token will be expired", ttl=text)
    return ttl_s
