"""Simple tokens: format, TTL and invalidation."""

from __future__ import annotations

import re
from random import Random

import pytest

from revstore import errors
from revstore.errors import ConfigError
from revstore.proto import rpc_pb2
from revstore_member.state.auth.token_kinds import make_tokens
from revstore_member.state.auth.tokens import SimpleTokens, get_token, looks_simple
from tests.support.members.fake import FakeMember
from tests.support.store import outcome


def make_provider(member: FakeMember, ttl_s: float = 300) -> SimpleTokens:
    return SimpleTokens(member.clock, Random(1), ttl_s)


def owner(tokens: SimpleTokens, token: str) -> str | None:
    info = tokens.find(token, 7)
    return None if info is None else info.username


def test_format(member: FakeMember) -> None:
    """A token is 16 letters, a dot, and the index of the preceding log entry."""
    member.enable_auth()
    first = member.log_in("root", "rp")
    second = member.log_in("root", "rp")
    assert re.fullmatch(r"[A-Za-z]{16}\.\d+", first)
    assert first != second
    assert int(second.split(".")[1]) == int(first.split(".")[1]) + 1
    assert int(second.split(".")[1]) == member.store.applied_index - 1
    assert looks_simple(first)
    assert not looks_simple("zzz.5")
    assert not looks_simple("a" * 16)


def test_sliding_expiry(member: FakeMember) -> None:
    """Each use resets a token's TTL; an unused token expires."""
    tokens = make_provider(member, ttl_s=300)
    token = tokens.assign("u", tokens.make_prefix(), 1, 1)
    for _use in range(3):
        member.clock.time += 299
        assert owner(tokens, token) == "u"
    member.clock.time += 300
    assert owner(tokens, token) is None
    assert len(tokens) == 0


def test_expired_tokens_are_evicted(member: FakeMember) -> None:
    """Unused tokens do not accumulate, regardless of access order."""
    tokens = make_provider(member, ttl_s=10)
    early = tokens.assign("a", "a", 1, 1)
    member.clock.time += 5
    tokens.assign("b", "b", 2, 1)
    assert owner(tokens, early) == "a"
    member.clock.time += 9
    tokens.assign("c", "c", 3, 1)
    assert len(tokens) == 3
    member.clock.time += 2
    assert owner(tokens, early) is None
    assert len(tokens) == 1


def test_table_is_bounded(member: FakeMember, monkeypatch: pytest.MonkeyPatch) -> None:
    """At the limit, the least recently used token is evicted."""
    monkeypatch.setattr("revstore_member.state.auth.tokens.TOKENS_MAX", 2)
    tokens = make_provider(member)
    one, two = (tokens.assign("u", prefix, 1, 1) for prefix in "ab")
    assert owner(tokens, one) == "u"
    three = tokens.assign("u", "c", 1, 1)
    assert [owner(tokens, token) for token in (one, two, three)] == ["u", None, "u"]


def test_token_uses_current_revision(member: FakeMember) -> None:
    """A simple token never goes stale; it always has the current auth revision."""
    root = member.enable_auth()
    member.add_user("u", "p", token=root)
    info = member.auth.authenticate({"token": root})
    assert info == member.info("root")


@pytest.mark.parametrize("name", ["token", "authorization"])
def test_token_metadata_keys(member: FakeMember, name: str) -> None:
    """Both metadata keys work, with and without the Bearer prefix."""
    token = member.enable_auth()
    for value in (token, f"Bearer {token}"):
        assert member.auth.authenticate({name: value}) == member.info("root")


def test_token_overrides_authorization() -> None:
    """If both are sent, ``token`` wins; a missing token differs from an empty one."""
    assert get_token({"token": "a", "authorization": "b"}) == "a"
    assert get_token({"token": ""}) == ""
    assert get_token({}) is None


def test_unknown_and_missing_tokens(member: FakeMember) -> None:
    """Unknown tokens are rejected if auth is on; a missing token means anonymous."""
    assert member.auth.authenticate({"token": "x"}) is None
    member.enable_auth()
    assert member.auth.authenticate({}) is None
    for token in ("x", ""):
        error = outcome(member.auth.authenticate, {"token": token})
        assert error == errors.INVALID_AUTH_TOKEN


def test_certificate_identifies_user(member: FakeMember) -> None:
    """If certificate auth is enabled, a verified certificate identifies the client.

    A token takes precedence, and proxied requests do not get the gateway's identity.
    """
    cert, authenticate = {":client-common-name": "alice"}, member.auth.authenticate
    token = member.enable_auth()
    assert authenticate(cert) is None
    member.auth._certificate_users = True
    assert authenticate(cert) == member.info("alice")
    assert authenticate(cert | {"token": token}) == member.info("root")
    assert outcome(authenticate, cert | {"token": "x"}) == errors.INVALID_AUTH_TOKEN
    assert authenticate(cert | {"grpcgateway-accept": "*/*"}) is None
    assert authenticate({":client-common-name": ""}) is None


def test_token_invalidation(member: FakeMember) -> None:
    """Changing a password, deleting a user or disabling auth invalidates tokens."""
    for name in ("a", "b", "c"):
        member.add_user(name, "p")
    root = member.enable_auth()
    tokens = {name: member.log_in(name, "p") for name in ("a", "b", "c")}
    change = rpc_pb2.AuthUserChangePasswordRequest(name="a", password="q")
    member.must_call("Auth/UserChangePassword", change, root)
    member.must_call("Auth/UserDelete", rpc_pb2.AuthUserDeleteRequest(name="b"), root)
    provider = member.auth.tokens
    known = [name for name in tokens if provider.find(tokens[name], 1) is not None]
    assert known == ["c"]
    member.must_call("Auth/AuthDisable", rpc_pb2.AuthDisableRequest(), root)
    member.must_call("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())
    assert provider.find(tokens["c"], 1) is None


@pytest.mark.parametrize(
    "spec", ["", "fancy", "simple,ttl=5", "jwt", "jwt,sign-method=none", "jwt,a,b"]
)
def test_invalid_spec(member: FakeMember, spec: str) -> None:
    """An invalid ``--auth-token`` value is a configuration error."""
    with pytest.raises(ConfigError, match="auth-token"):
        make_tokens(spec, member.clock, Random(1), 300, lambda: 0.0)


def test_invalid_ttl(member: FakeMember) -> None:
    """The TTL must be positive."""
    with pytest.raises(ConfigError):
        make_provider(member, ttl_s=0)
