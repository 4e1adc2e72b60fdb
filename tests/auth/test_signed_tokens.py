"""Signed tokens, where the optional library is installed."""

from __future__ import annotations

import importlib
from pathlib import Path
from random import Random
from typing import Any, cast

import pytest
from tests.api.member import FakeMember
from tests.support.clock import ManualClock

from revstore import errors
from revstore.errors import ApiError, ConfigError
from revstore.state.auth import TokenProvider
from revstore.state.auth.token_kinds import make_tokens

jwt: Any = pytest.importorskip("jwt", reason="PyJWT is not installed")

SECRET = b"0123456789abcdef0123456789abcdef"


@pytest.fixture
def wall() -> ManualClock:
    """A wall clock."""
    return ManualClock(2e9)


@pytest.fixture
def secret(tmp_path: Path) -> Path:
    """A file with a shared secret."""
    path = tmp_path / "secret"
    path.write_bytes(SECRET)
    return path


def make(member: FakeMember, wall: ManualClock, options: str) -> TokenProvider:
    """A provider from the setting's text."""
    return make_tokens(f"jwt,{options}", member.clock, Random(1), 300, wall.now)


def test_round_trip_and_expiry(
    member: FakeMember, wall: ManualClock, secret: Path
) -> None:
    """A token identifies its user until it expires."""
    tokens = make(member, wall, f"sign-method=HS256,priv-key={secret},ttl=1m")
    token = tokens.assign("u", "", 1, 5)
    info = tokens.find(token, 5)
    assert info is not None
    assert (info.username, info.revision) == ("u", 5)
    wall.time += 61
    assert tokens.find(token, 5) is None


def test_rejects_stale_token(
    member: FakeMember, wall: ManualClock, secret: Path
) -> None:
    """A token from before the newest change is rejected for everything."""
    tokens = make(member, wall, f"sign-method=HS256,priv-key={secret}")
    token = tokens.assign("u", "", 1, 5)
    with pytest.raises(ApiError) as caught:
        tokens.find(token, 6)
    assert caught.value == errors.AUTH_OLD_REVISION


@pytest.mark.parametrize("algorithm", ["none", "HS512"])
def test_rejects_other_signing_methods(
    member: FakeMember, wall: ManualClock, secret: Path, algorithm: str
) -> None:
    """A token is invalid if it is unsigned or signed with another method."""
    tokens = make(member, wall, f"sign-method=HS256,priv-key={secret}")
    claims = {"username": "root", "revision": 9, "exp": int(wall.time) + 60}
    key = None if algorithm == "none" else SECRET * 2
    forged = jwt.encode(claims, key, algorithm=algorithm)
    assert tokens.find(forged, 5) is None


@pytest.mark.parametrize(
    "claims",
    [
        {"username": "u", "revision": 9},
        {"username": "u", "exp": 3_000_000_000},
        {"username": 5, "revision": 9, "exp": 3_000_000_000},
        {"username": "u", "revision": "9", "exp": 3_000_000_000},
        {"username": "u", "revision": True, "exp": 3_000_000_000},
    ],
)
def test_claims_are_checked(
    member: FakeMember, wall: ManualClock, secret: Path, claims: dict[str, Any]
) -> None:
    """A token without a user, revision or expiry is invalid."""
    tokens = make(member, wall, f"sign-method=HS256,priv-key={secret}")
    token = jwt.encode(claims, SECRET, algorithm="HS256")
    assert tokens.find(token, 5) is None
    assert tokens.find("garbage", 5) is None


def test_public_key_only_verifies(
    member: FakeMember, wall: ManualClock, tmp_path: Path
) -> None:
    """With only a public key, tokens can be verified but not issued."""
    base, reason = "cryptography.hazmat.primitives", "cryptography is not installed"
    serialization: Any = pytest.importorskip(f"{base}.serialization", reason=reason)
    ed25519: Any = pytest.importorskip(f"{base}.asymmetric.ed25519", reason=reason)
    key = ed25519.Ed25519PrivateKey.generate()
    private, public = tmp_path / "private", tmp_path / "public"
    private.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )
    public.write_bytes(
        key.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
    )
    signer = make(member, wall, f"sign-method=EdDSA,priv-key={private}")
    checker = make(member, wall, f"sign-method=EdDSA,pub-key={public}")
    token = signer.assign("u", "", 1, 3)
    assert checker.find(token, 3) == signer.find(token, 3)
    with pytest.raises(ApiError, match="verify-only"):
        checker.assign("u", "", 1, 3)


KEYS = ("rsa", "p256", "p384", "ed25519")
METHODS = {
    "RS256": "rsa", "RS512": "rsa", "PS384": "rsa",
    "ES256": "p256", "ES384": "p384", "EdDSA": "ed25519",
    "HS256": "secret", "HS512": "secret",
}  # fmt: skip
"""Key type by signing method."""


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Two key pairs of each kind (KIND.key, KIND.pub, KIND-2.key ...) and a secret."""
    base, reason = "cryptography.hazmat.primitives", "cryptography is not installed"
    serialization: Any = pytest.importorskip(f"{base}.serialization", reason=reason)
    asymmetric = {
        name: importlib.import_module(f"{base}.asymmetric.{name}")
        for name in ("rsa", "ec", "ed25519")
    }
    rsa, ec, ed25519 = (cast("Any", module) for module in asymmetric.values())
    make_key = {
        "rsa": lambda: rsa.generate_private_key(65537, 2048),
        "p256": lambda: ec.generate_private_key(ec.SECP256R1()),
        "p384": lambda: ec.generate_private_key(ec.SECP384R1()),
        "ed25519": ed25519.Ed25519PrivateKey.generate,
    }
    folder = tmp_path_factory.mktemp("keys")
    pem, form = serialization.Encoding.PEM, serialization.PublicFormat
    for kind in KEYS:
        for name in (kind, f"{kind}-2"):
            key = make_key[kind]()
            private = key.private_bytes(
                pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
            public = key.public_key().public_bytes(pem, form.SubjectPublicKeyInfo)
            (folder / f"{name}.key").write_bytes(private)
            (folder / f"{name}.pub").write_bytes(public)
    (folder / "secret.key").write_bytes(SECRET * 2)
    return folder


@pytest.mark.parametrize("method", METHODS)
def test_methods_accept_only_matching_keys(
    member: FakeMember, wall: ManualClock, keys: Path, method: str
) -> None:
    """Key files must match, and must not allow signing with a public key."""
    files = [None, *sorted(path.name for path in keys.iterdir())]
    own = METHODS[method]
    accepted = set()
    for private in files:
        for public in files:
            options = f"sign-method={method}"
            options += f",priv-key={keys / private}" if private else ""
            options += f",pub-key={keys / public}" if public else ""
            try:
                tokens = make(member, wall, options)
            except ConfigError:
                continue
            accepted.add((private, public))
            if private:
                assert tokens.find(tokens.assign("u", "", 1, 5), 5) is not None
    if own == "secret":
        assert accepted == {("secret.key", public) for public in files}
        return
    pairs = {(f"{name}.key", f"{name}.pub") for name in (own, f"{own}-2")}
    alone = {(key, None) for key, _ in pairs} | {(None, public) for _, public in pairs}
    assert accepted == pairs | alone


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
def test_unusable_options(
    member: FakeMember, wall: ManualClock, secret: Path, options: str
) -> None:
    """Invalid options raise a configuration error that names the setting."""
    with pytest.raises(ConfigError, match="auth-token jwt"):
        make(member, wall, options.format(secret=secret))
