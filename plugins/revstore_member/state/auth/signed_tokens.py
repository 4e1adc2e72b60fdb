"""JSON Web Tokens (RFC 7519) with the claims ``username``, ``revision`` and ``exp``.

JWTs cannot be revoked individually, so any change to users or roles invalidates them
all. etcd enforces this only for KV requests; we enforce it everywhere, so that an
admin's old token stops working after a password change.

PyJWT is optional, so this module is imported lazily.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from revstore import errors
from revstore.common import logs
from revstore.common.detached import read_file
from revstore.common.durations import parse_seconds
from revstore.common.extras import install_hint
from revstore.errors import ApiError, ConfigError
from revstore_member.state.auth.info import AuthInfo, OutsideLogin
from revstore_member.state.auth.tokens import TokenProvider

jwt: Any = importlib.import_module("jwt")

LOG = logs.get(__name__)

VERIFY_ONLY = ApiError(
    errors.Code.UNKNOWN, "auth: token signing attempted with verify-only key"
)

OPTIONS = frozenset({"sign-method", "pub-key", "priv-key", "ttl"})

KEY_TYPES = {
    **dict.fromkeys(["HS256", "HS384", "HS512"], "a random secret, not a PEM file"),
    **dict.fromkeys(["RS256", "RS384", "RS512"], "an RSA key"),
    **dict.fromkeys(["PS256", "PS384", "PS512"], "an RSA key"),
    "ES256": "a P-256 key",
    "ES384": "a P-384 key",
    "ES512": "a P-521 key",
    "EdDSA": "an Ed25519 key",
}
"""The supported signing methods, and the key that each one requires."""


class _Claims(msgspec.Struct):
    username: str
    revision: float
    exp: float
    nbf: float = 0
    revstore_outside: OutsideLogin | None = None


class SignedTokens(TokenProvider):
    """Stateless tokens, signed and verified with the configured keys."""

    def __init__(self, options: Mapping[str, str], now: Callable[[], float]) -> None:
        # Unlike in etcd: a misspelled ttl, or an aud, would look like a protection.
        if unknown := ", ".join(sorted(set(options) - OPTIONS)):
            known = ", ".join(sorted(OPTIONS))
            raise _error(f"unknown option {unknown}; remove it, or use one of {known}")
        self._method = method = options.get("sign-method", "")
        if method not in KEY_TYPES:
            known = ", ".join(sorted(KEY_TYPES))
            raise _error(f"unsupported sign-method={method}; use one of {known}")
        self._sign_key, self._verify_key = _load_keys(method, options)
        self._wall_now = now
        try:
            self._ttl_s = parse_seconds(ttl := options.get("ttl") or "5m")
        except ValueError as exc:
            raise _error(f"invalid ttl: {exc}") from exc
        if self._ttl_s <= 0:  # Not an error, because etcd accepts it.
            LOG.warn("auth-token jwt: tokens will expire immediately", ttl=ttl)

    def assign(
        self,
        username: str,
        prefix: str,
        index: int,
        revision: int,
        outside: OutsideLogin | None = None,
    ) -> str:
        if self._sign_key is None:
            raise VERIFY_ONLY.fresh()
        expires = int(self._wall_now() + self._ttl_s)
        claims = {"username": username, "revision": revision, "exp": expires}
        if outside is not None:
            claims["revstore_outside"] = msgspec.to_builtins(outside)
        return str(jwt.encode(claims, self._sign_key, algorithm=self._method))

    def find(self, token: str, revision: int) -> AuthInfo | None:
        try:
            # PyJWT only verifies the signature. Its checks of the claims are stricter
            # than etcd's, which ignores "aud", "iat", "iss", "sub" and "jti".
            payload = jwt.api_jws.decode(
                token,
                self._verify_key,
                algorithms=[self._method],  # Never trust the token's own header.
            )
            claims = msgspec.json.decode(payload, type=_Claims)
        except (jwt.PyJWTError, ValueError, RecursionError, msgspec.MsgspecError):
            return None
        if not claims.nbf <= self._wall_now() < claims.exp:
            return None
        if claims.revision < revision:
            raise errors.AUTH_OLD_REVISION.fresh()
        return AuthInfo(claims.username, revision, claims.revstore_outside)


def _error(message: str) -> ConfigError:
    return ConfigError(f"auth-token jwt: {message}")


def _load_keys(method: str, options: Mapping[str, str]) -> tuple[Any, Any]:
    """Return the signing key, if any, and the verification key."""
    private, public = _read(options, "priv-key"), _read(options, "pub-key")
    if method.startswith("HS"):
        # Never accept pub-key here: anyone who can read the secret can sign tokens.
        if not private:
            raise _error(f"{method} requires a secret in priv-key=FILE")
        secret = _bind_to_method(method, _parse_key(method, "priv-key", private))
        return secret, secret
    if private is None and public is None:
        raise _error(f"{method} requires priv-key=FILE, or pub-key=FILE to verify only")
    if method not in jwt.algorithms.get_default_algorithms():
        raise _error(f"{method} requires cryptography: {install_hint('jwt')}")
    sign_key = verify_key = None
    if private is not None:
        sign_key = _parse_key(method, "priv-key", private)
        if not hasattr(sign_key, "private_bytes"):
            raise _error("priv-key contains a public key")
        verify_key = sign_key.public_key()
    if public is not None:
        verify_key = _parse_key(method, "pub-key", _unwrap_certificate(public))
        if hasattr(verify_key, "private_bytes"):
            raise _error("pub-key contains a private key; pass it as priv-key")
    verify_key = _bind_to_method(method, verify_key)
    if sign_key is not None:
        sign_key = _bind_to_method(method, sign_key)
        try:
            probe = jwt.encode({}, sign_key, algorithm=method)
            jwt.decode(probe, verify_key, algorithms=[method])
        except (ValueError, TypeError, jwt.PyJWTError) as exc:
            raise _error(f"priv-key and pub-key are not a {method} key pair") from exc
    return sign_key, verify_key


def _parse_key(method: str, option: str, key: Any) -> Any:
    try:
        return jwt.get_algorithm_by_name(method).prepare_key(key)
    except (ValueError, TypeError, jwt.PyJWTError) as exc:
        raise _error(f"for {method}, {option} must be {KEY_TYPES[method]}") from exc


def _bind_to_method(method: str, key: Any) -> Any:
    """Wrap a parsed key in a ``jwt.Key``, since PyJWT 2.16 deprecates bare ones."""
    return jwt.Key.load(key, method) if hasattr(jwt, "Key") else key


def _unwrap_certificate(data: bytes) -> Any:
    """Extract a certificate's public key; return anything else unchanged."""
    if b"-----BEGIN CERTIFICATE" not in data:
        return data
    x509: Any = importlib.import_module("cryptography.x509")
    try:
        return x509.load_pem_x509_certificate(data).public_key()
    except ValueError as exc:
        raise _error(f"pub-key is not a valid certificate: {exc}") from exc


def _read(options: Mapping[str, str], name: str) -> bytes | None:
    try:
        return read_file(options[name]) if name in options else None
    except OSError as exc:
        raise _error(f"cannot read {name}={options[name]}: {exc}") from exc
