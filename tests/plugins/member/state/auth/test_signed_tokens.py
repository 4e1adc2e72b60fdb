"""JWT auth tokens. Skipped if PyJWT is not installed."""

from __future__ import annotations

import functools
import importlib
import itertools
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest

from revstore import errors
from revstore.errors import ApiError, ConfigError
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.auth.token_kinds import make_tokens
from revstore_member.state.auth.tokens import TokenProvider
from tests.support.clock import ManualClock
from tests.support.store import outcome

jwt: Any = pytest.importorskip("jwt", reason="PyJWT is not installed")

SECRET = b"0123456789abcdef0123456789abcdef"
NOW = 2_000_000_000


def make_provider(options: str, clock: ManualClock | None = None) -> TokenProvider:
    clock = clock or ManualClock(NOW)
    return make_tokens(f"jwt,{options}", clock, Random(1), 300, clock.now)


@pytest.fixture
def secret(tmp_path: Path) -> Path:
    path = tmp_path / "secret"
    path.write_bytes(SECRET)
    return path


@pytest.mark.parametrize("name", ["TTL", "pubkey", "aud"])
def test_unknown_option_is_refused(secret: Path, name: str) -> None:
    """Ignoring it would leave tokens less restricted than the operator believes."""
    with pytest.raises(ConfigError, match=f"unknown option {name}; remove it"):
        make_provider(f"sign-method=HS256,priv-key={secret},{name}=1s")


def test_expiry_and_staleness(secret: Path) -> None:
    """A token identifies its user until it expires or the auth revision changes."""
    clock = ManualClock(NOW)
    tokens = make_provider(f"sign-method=HS256,priv-key={secret},ttl=1m", clock)
    token = tokens.assign("u", "", 1, 5)
    assert tokens.find(token, 5) == AuthInfo("u", 5)
    assert outcome(tokens.find, token, 6) == errors.AUTH_OLD_REVISION
    clock.time += 61
    assert tokens.find(token, 5) is None


@pytest.mark.filterwarnings("ignore:Passing a key that is not a jwt.Key")
def test_invalid_tokens(secret: Path) -> None:
    """A token needs the configured signing method and three well-formed claims."""
    tokens = make_provider(f"sign-method=HS256,priv-key={secret}")
    valid = {"username": "root", "revision": 9, "exp": NOW + 60}
    assert tokens.find(jwt.encode(valid, SECRET, "HS256"), 5) is not None
    assert tokens.find(jwt.encode(valid, None, "none"), 5) is None
    assert tokens.find(jwt.encode(valid, SECRET * 2, "HS512"), 5) is None
    assert tokens.find("garbage", 5) is None
    for claims in (
        {"username": "u", "revision": 9},
        {"username": "u", "exp": NOW + 60},
        valid | {"username": 5},
        valid | {"revision": "9"},
        valid | {"revision": True},
    ):
        assert tokens.find(jwt.encode(claims, SECRET, "HS256"), 5) is None, claims


def test_public_key_only_verifies(keys: Path) -> None:
    """With only a public key, tokens can be verified but not issued."""
    signer = make_provider(f"sign-method=EdDSA,priv-key={keys}/ed25519.key")
    verifier = make_provider(f"sign-method=EdDSA,pub-key={keys}/ed25519.pub")
    token = signer.assign("u", "", 1, 3)
    assert verifier.find(token, 3) == signer.find(token, 3) == AuthInfo("u", 3)
    with pytest.raises(ApiError, match="verify-only"):
        verifier.assign("u", "", 1, 3)


METHODS = {
    "RS256": "rsa", "RS512": "rsa", "PS384": "rsa",
    "ES256": "p256", "ES384": "p384", "EdDSA": "ed25519",
    "HS256": "secret", "HS512": "secret",
}  # fmt: skip
"""Key type by signing method."""


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Generate a secret and two key pairs of each kind (KIND.key, KIND-2.pub, ...)."""
    base, reason = "cryptography.hazmat.primitives", "cryptography is not installed"
    serialization: Any = pytest.importorskip(f"{base}.serialization", reason=reason)
    names = ("rsa", "ec", "ed25519")
    rsa, ec, ed25519 = (
        importlib.import_module(f"{base}.asymmetric.{n}") for n in names
    )
    make_key = {
        "rsa": lambda: rsa.generate_private_key(65537, 2048),
        "p256": lambda: ec.generate_private_key(ec.SECP256R1()),
        "p384": lambda: ec.generate_private_key(ec.SECP384R1()),
        "ed25519": ed25519.Ed25519PrivateKey.generate,
    }
    directory = tmp_path_factory.mktemp("keys")
    pem, public_format = serialization.Encoding.PEM, serialization.PublicFormat
    for kind in make_key:
        for name in (kind, f"{kind}-2"):
            key = make_key[kind]()
            private = key.private_bytes(
                pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
            public = key.public_key().public_bytes(
                pem, public_format.SubjectPublicKeyInfo
            )
            (directory / f"{name}.key").write_bytes(private)
            (directory / f"{name}.pub").write_bytes(public)
    (directory / "secret.key").write_bytes(SECRET * 2)
    return directory


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS)
def test_methods_accept_only_matching_keys(
    keys: Path, method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Keys must match the method and each other, and a public key can never sign."""
    # Validating an RSA key is slow, so load each key only once.
    load = functools.cache(jwt.algorithms.load_pem_private_key)
    monkeypatch.setattr(jwt.algorithms, "load_pem_private_key", load)
    files = [None, *sorted(path.name for path in keys.iterdir())]
    kind, accepted = METHODS[method], set()
    for private, public in itertools.product(files, files):
        options = f"sign-method={method}"
        options += f",priv-key={keys / private}" if private else ""
        options += f",pub-key={keys / public}" if public else ""
        with suppress(ConfigError):
            tokens = make_provider(options)
            accepted.add((private, public))
            if private:
                assert tokens.find(tokens.assign("u", "", 1, 5), 5) is not None
    if kind == "secret":
        assert accepted == {("secret.key", public) for public in files}
        return
    pairs = {(f"{name}.key", f"{name}.pub") for name in (kind, f"{kind}-2")}
    single_keys = {(key, None) for key, _ in pairs} | {
        (None, public) for _, public in pairs
    }
    assert accepted == pairs | single_keys


@pytest.mark.parametrize(
    "options",
    [
        "sign-method=HS256",
        "sign-method=RS256",
        "sign-method=HS256,priv-key=/nowhere/at/all",
        "sign-method=HS256,priv-key={secret},ttl=soon",
        "sign-method=RS256,priv-key={secret}",
        "sign-method=none,priv-key={secret}",
    ],
)
def test_invalid_options(secret: Path, options: str) -> None:
    """Invalid options raise a configuration error that names the setting."""
    with pytest.raises(ConfigError, match="auth-token jwt"):
        make_provider(options.format(secret=secret))
