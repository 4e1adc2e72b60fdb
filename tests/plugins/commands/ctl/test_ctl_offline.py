"""``revstore ctl`` without a server: flags, transaction syntax and hints."""

from __future__ import annotations

from contextlib import nullcontext
from unittest.mock import AsyncMock

import click
import pytest

from revstore import errors
from revstore.cli.output import bytes_fields
from revstore.errors import ApiError, Code, Unavailable, UsageError
from revstore_commands.ctl.commands import duration
from revstore_commands.ctl.commands.session import HINTS, hint
from revstore_commands.ctl.commands.txn import parse
from revstore_commands.ctl.commands.values import decode, format_size
from revstore_library.client.retry import OutcomeUnknown
from revstore_library.store.txn import Compare, Delete, Get, Put
from tests.support.cli import Cli


@pytest.fixture
def connect(monkeypatch: pytest.MonkeyPatch) -> AsyncMock:
    """A mock for ``connect``. Its client has no methods, so any request fails."""
    mock = AsyncMock(return_value=nullcontext())
    monkeypatch.setattr("revstore_commands.ctl.commands.session.connect", mock)
    return mock


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("membr", "did you mean 'member'"),
        ("get", "Missing argument"),
        ("get a b --prefix", "use only one of"),
        ("get ''", "a key must not be empty"),
        ("get a --endpoints nonsense", "http://127.0.0.1:2379"),
        ("get a --command-timeout soon", "not a duration"),
        ("get a --password x", "needs --user"),
        ("lease revoke xyz", "hexadecimal"),
        ("member remove xyz", "hexadecimal"),
        ("member add x", "--peer-urls"),
        ("role grant-permission r own k", "is not one of"),
    ],
)
def test_usage_errors(cli: Cli, connect: AsyncMock, line: str, message: str) -> None:
    """Incorrect usage exits with code 2 and a helpful message, and sends no request."""
    assert message in cli.error(f"ctl {line}", 2)


def test_empty_password(cli: Cli) -> None:
    """The client rejects an empty password before it connects."""
    assert "needs a password" in cli.error("ctl get a --user name:", 2)


def test_unreachable_endpoints(cli: Cli) -> None:
    """A connection failure prints one error with the reason, and one hint."""
    err = cli.error("ctl get a --endpoints=127.0.0.1:1 --dial-timeout=300ms")
    lines = err.splitlines()
    assert len(lines) == 2
    assert lines[0].startswith("error: no endpoint can be reached (http://127.0.0.1:1:")
    assert lines[1].startswith("hint: check --endpoints")


def test_flag_precedence(
    cli: Cli, connect: AsyncMock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The precedence is environment < flags before the command < flags after it."""

    def user(line: str) -> object:
        cli.run(line)
        return connect.call_args.kwargs["user"]

    assert user("ctl get k") == ""
    monkeypatch.setenv("ETCDCTL_USER", "d:pw")
    assert user("ctl get k") == "d"
    monkeypatch.setenv("REVSTORECTL_USER", "c:pw")
    assert user("ctl get k") == "c"
    assert user("ctl --user=b:pw lease list") == "b"
    assert user("ctl --user=b:pw get k --user=a:pw") == "a"


@pytest.mark.parametrize("prefix", ["ETCDCTL", "REVSTORECTL"])
@pytest.mark.parametrize("text", ["false", "False", "F", "0", "", "true", "T", "1"])
def test_skip_verify_in_the_environment(cli, connect, monkeypatch, prefix, text):
    """Only a true value turns verification off; click 8.2 took any text as true."""
    monkeypatch.setenv(f"{prefix}_INSECURE_SKIP_TLS_VERIFY", text)
    cli.run("ctl get k")
    is_verified = connect.call_args.kwargs["tls"] is None
    assert is_verified == (text not in ("true", "T", "1"))


@pytest.mark.parametrize("prefix", ["ETCDCTL", "REVSTORECTL"])
@pytest.mark.parametrize("text", ["false", "0", "", "true"])
def test_insecure_transport_in_the_environment(cli, connect, monkeypatch, prefix, text):
    """As in etcdctl, a false value asks for TLS with the system's CAs."""
    monkeypatch.setenv(f"{prefix}_INSECURE_TRANSPORT", text)
    cli.run("ctl get k")
    has_tls = connect.call_args.kwargs["tls"] is not None
    assert has_tls == (text in ("false", "0"))


def test_unclear_skip_verify_is_rejected(cli, connect, monkeypatch):
    """A typing error does not turn verification off."""
    monkeypatch.setenv("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "flase")
    assert "not a valid boolean" in cli.error("ctl get k", 2)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("500ms", 0.5), ("5s", 5), ("1.5m", 90), ("2h", 7200), ("1m30s", 90), ("3", 3)],
)
def test_durations(text: str, seconds: float) -> None:
    """Durations use Go's units or are plain seconds."""
    assert duration(text) == seconds


@pytest.mark.parametrize("text", ["", "-1s", "0", "5 parsecs", "ms", "nan"])
def test_invalid_durations(text: str) -> None:
    """The error shows valid examples."""
    with pytest.raises(click.BadParameter, match="500ms"):
        duration(text)


def test_transaction_syntax() -> None:
    """All comparisons, quoted words, ranges and empty parts are supported."""
    compare, success, failure = parse(
        'value("a b") = "x \\"y\\""\nversion("k") > "0"\nmod("k") < 9\n'
        'create("k") != "1"\nlease("k") = "1f"\n\n'
        'put k "two words"\nput k v --lease=1f\nget a b\n\ndel p --prefix\n'
    )
    assert compare == [
        Compare.value("a b", "=", 'x "y"'),
        Compare.version("k", ">", 0),
        Compare.mod("k", "<", 9),
        Compare.create("k", "!=", 1),
        Compare.lease("k", "=", 0x1F),
    ]
    assert success == [
        Put("k", "two words"),
        Put("k", "v", 0x1F),
        Get(start="a", end="b"),
    ]
    assert failure == [Delete(prefix="p")]
    assert parse("\nput a b\n\n\n") == ([], [Put("a", "b")], [])
    assert parse("") == ([], [], [])


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("what", "is not a comparison"),
        ('version("k") = "many"', "is not a number"),
        ('size("k") = "1"', "is not a comparison"),
        ("\nput a", "is not an operation"),
        ("\nset a b", "is not an operation"),
        ('\nput "a b', "cannot be parsed"),
        ("\nget a --rev=3", "unknown flag"),
        ('value("a") = "b"\n\nput a b\n\nget a\n\nget b', "three parts"),
    ],
)
def test_invalid_transactions(text: str, message: str) -> None:
    """The error shows the line and the expected syntax."""
    with pytest.raises(UsageError, match=message):
        parse(text)


def test_hints() -> None:
    """There are hints for unknown outcomes, unreachable endpoints and known errors."""
    assert "check before" in hint(OutcomeUnknown(Code.UNAVAILABLE, "lost"))
    assert "--endpoints" in hint(Unavailable("nobody"))
    untrusted = Unavailable("[SSL: CERTIFICATE_VERIFY_FAILED] self-signed")
    assert "--cacert" in hint(untrusted)
    assert "https://" in hint(Unavailable("lost: the other side closed it"))
    assert "--user" in hint(errors.USER_EMPTY)
    assert hint(ApiError(Code.UNKNOWN, "something else")) == ""
    known = {
        error.message for error in vars(errors).values() if isinstance(error, ApiError)
    }
    assert HINTS.keys() <= known


def test_binary_data() -> None:
    """Invalid UTF-8 is escaped, and JSON output also includes it as base64."""
    assert decode(b"a\xff") == "a\\xff"
    assert bytes_fields("key", b"a\xff") == {"key": "a\\xff", "key_base64": "Yf8="}
    assert bytes_fields("key", "\u00e4".encode()) == {"key": "\u00e4"}


def test_sizes() -> None:
    """Sizes are printed with the largest unit that fits."""
    sizes = [0, 1023, 1024, 5 * 1024**2, 3 * 1024**5]
    expected = ["0 B", "1023 B", "1.0 KiB", "5.0 MiB", "3072.0 TiB"]
    assert list(map(format_size, sizes)) == expected
