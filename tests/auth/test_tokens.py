"""Simple tokens: format, TTL and invalidation."""

from __future__ import annotations

import re
from random import Random

import pytest
from tests.api.member import FakeMember

from revstore import errors
from revstore.errors import ApiError, ConfigError
from revstore.proto import rpc_pb2
from revstore.state.auth.token_kinds import make_tokens
from revstore.state.auth.tokens import SimpleTokens, looks_simple, token_of


def make(member: FakeMember, **options: int) -> SimpleTokens:
    """A provider on the member's clock."""
    return SimpleTokens(member.clock, Random(1), **options)


def owner(tokens: SimpleTokens, token: str) -> str | None:
    """Return the token's user."""
    info = tokens.find(token, 7)
    return None if info is None else info.username


def test_format(member: FakeMember) -> None:
    """A token is 16 letters, a dot and the index of its entry."""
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
    tokens = make(member, ttl_s=300)
    token = tokens.assign("u", tokens.make_prefix(), 1, 1)
    for _use in range(3):
        member.clock.time += 299
        assert owner(tokens, token) == "u"
    member.clock.time += 300
    assert owner(tokens, token) is None
    assert len(tokens) == 0


def test_expired_tokens_are_evicted(member: FakeMember) -> None:
    """Unused tokens do not accumulate, regardless of access order."""
    tokens = make(member, ttl_s=10)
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


def test_table_is_bounded(member: FakeMember) -> None:
    """At the limit, the least recently used token is evicted."""
    tokens = make(member, tokens_max=2)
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


@pytest.mark.parametrize(
    ("name", "form"),
    [
        ("token", "{}"),
        ("token", "Bearer {}"),
        ("authorization", "{}"),
        ("authorization", "Bearer {}"),
    ],
)
def test_token_metadata_keys(member: FakeMember, name: str, form: str) -> None:
    """Both metadata keys work, with and without the Bearer prefix."""
    token = member.enable_auth()
    info = member.auth.authenticate({name: form.format(token)})
    assert info == member.info("root")


def test_token_overrides_authorization() -> None:
    """If both are sent, ``token`` wins; a missing token differs from an empty one."""
    assert token_of({"token": "a", "authorization": "b"}) == "a"
    assert token_of({"token": ""}) == ""
    assert token_of({}) is None


def test_unknown_and_absent(member: FakeMember) -> None:
    """An unknown token is an error; without a token or auth, a client is anonymous."""
    assert member.auth.authenticate({"token": "x"}) is None
    member.enable_auth()
    assert member.auth.authenticate({}) is None
    for token in ("x", ""):
        with pytest.raises(ApiError) as caught:
            member.auth.authenticate({"token": token})
        assert caught.value == errors.INVALID_AUTH_TOKEN


def test_certificate_identifies_user(member: FakeMember) -> None:
    """If certificate auth is enabled, a verified certificate identifies the client.

    A token takes precedence, and proxied requests do not get the gateway's identity.
    """
    cert_metadata = {":client-common-name": "alice"}
    token = member.enable_auth()
    assert member.auth.authenticate(cert_metadata) is None
    member.auth._certificate_users = True
    info = member.auth.authenticate(cert_metadata)
    assert info is not None
    assert (info.username, info.revision) == ("alice", member.auth.revision)
    assert member.auth.authenticate({**cert_metadata, "token": token}) == member.info(
        "root"
    )
    with pytest.raises(ApiError) as caught:
        member.auth.authenticate({**cert_metadata, "token": "x"})
    assert caught.value == errors.INVALID_AUTH_TOKEN
    assert (
        member.auth.authenticate({**cert_metadata, "grpcgateway-accept": "*/*"}) is None
    )
    assert member.auth.authenticate({":client-common-name": ""}) is None


def test_token_invalidation(member: FakeMember) -> None:
    """Changing a password, deleting a user and disabling auth invalidate tokens."""
    for name in ("a", "b", "c"):
        member.add_user(name, "p")
    root = member.enable_auth()
    tokens = {name: member.log_in(name, "p") for name in ("a", "b", "c")}
    change = rpc_pb2.AuthUserChangePasswordRequest(name="a", password="q")
    member.do("Auth/UserChangePassword", change, root)
    member.do("Auth/UserDelete", rpc_pb2.AuthUserDeleteRequest(name="b"), root)
    provider = member.auth.tokens
    known = [name for name in tokens if provider.find(tokens[name], 1) is not None]
    assert known == ["c"]
    member.do("Auth/AuthDisable", rpc_pb2.AuthDisableRequest(), root)
    member.do("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())
    assert provider.find(tokens["c"], 1) is None


@pytest.mark.parametrize(
    "spec", ["", "fancy", "simple,ttl=5", "jwt", "jwt,sign-method=none", "jwt,a,b"]
)
def test_unusable_kinds(member: FakeMember, spec: str) -> None:
    """An unavailable token type is a configuration error."""
    with pytest.raises(ConfigError, match="auth-token"):
        make_tokens(spec, member.clock, Random(1), 300, lambda: 0.0)


def test_invalid_ttl_and_capacity(member: FakeMember) -> None:
    """The TTL and table size must be positive."""
    with pytest.raises(ConfigError):
        make(member, ttl_s=0)
    with pytest.raises(ConfigError):
        make(member, tokens_max=0)
