"""Tests of ``revstore ctl`` without a server: flags, transaction syntax and hints."""

from __future__ import annotations

import subprocess
import sys

import click
import pytest

from revstore import errors
from revstore.cli.ctl_format import fields_of, size_text, text_of
from revstore.cli.ctl_options import Duration, resolve_option
from revstore.cli.ctl_run import HINTS, hint
from revstore.cli.ctl_txn import parse
from revstore.cli.main import main
from revstore.client.retry import OutcomeUnknown
from revstore.errors import ApiError, Code, Unavailable, UsageError
from revstore.library.txn import Compare, Delete, Get, Put

Captured = pytest.CaptureFixture[str]


def run(capsys: Captured, *arguments: str) -> tuple[int, str, str]:
    """Run a command; return the exit code, stdout and stderr."""
    code = main(["ctl", *arguments])
    captured = capsys.readouterr()
    return code, captured.out, captured.err


COMMANDS = [
    "get",
    "put",
    "del",
    "txn",
    "compaction",
    "watch",
    "lease",
    "lease grant",
    "lease keep-alive",
    "endpoint",
    "endpoint status",
    "endpoint health",
    "endpoint hashkv",
    "member",
    "member list",
    "member add",
    "member promote",
    "move-leader",
    "alarm disarm",
    "defrag",
    "snapshot save",
    "auth enable",
    "user add",
    "user grant-role",
    "role grant-permission",
]


@pytest.mark.parametrize("arguments", COMMANDS)
def test_all_commands_have_help(capsys: Captured, arguments: str) -> None:
    """The help of commands that connect includes the connection flags."""
    code, out, err = run(capsys, *arguments.split(), "--help")
    assert (code, err) == (0, "")
    assert f"Usage: revstore ctl {arguments}" in out
    if "COMMAND [ARGS]" not in out:
        assert "--endpoints" in out


def test_help_imports_no_heavy_modules() -> None:
    """The help appears quickly because no client or protocol code is imported."""
    code = (
        "import sys\n"
        "from revstore.cli.main import main\n"
        "assert main(['ctl', '--help']) == 0\n"
        "heavy = {'msgspec', 'pluggy', 'google.protobuf', 'asyncio'}\n"
        "assert not heavy & set(sys.modules), heavy & set(sys.modules)\n"
    )
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["membr"], "did you mean 'member'"),
        (["get"], "Missing argument"),
        (["get", "a", "b", "--prefix"], "use only one of"),
        (["get", ""], "a key must not be empty"),
        (["get", "a", "--endpoints", "nonsense"], "http://127.0.0.1:2379"),
        (["get", "a", "--command-timeout", "soon"], "not a duration"),
        (["get", "a", "--password", "x"], "needs --user"),
        (["get", "a", "--user", "name:"], "needs a password"),
        (["lease", "revoke", "xyz"], "hexadecimal"),
        (["member", "remove", "xyz"], "hexadecimal"),
        (["member", "add", "x"], "--peer-urls"),
        (["role", "grant-permission", "r", "own", "k"], "is not one of"),
    ],
)
def test_usage_errors(
    capsys: Captured,
    monkeypatch: pytest.MonkeyPatch,
    arguments: list[str],
    message: str,
) -> None:
    """Incorrect usage exits with code 2 and a helpful message, and sends no request."""

    async def connect(*_: object, **__: object) -> object:
        return FakeClient()

    if "--user" not in arguments:
        monkeypatch.setattr("revstore.cli.ctl_run.connect", connect)
    code, out, err = run(capsys, *arguments)
    assert (code, out) == (2, "")
    assert message in err
    assert "Traceback" not in err


class FakeClient:
    """A client without methods, which must not be called."""

    async def __aenter__(self) -> FakeClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        return None


def test_unreachable_endpoints(capsys: Captured) -> None:
    """The exit code is 1, and the output has one error with the reason and one hint."""
    code, out, err = run(
        capsys, "get", "a", "--endpoints=127.0.0.1:1", "--dial-timeout=300ms"
    )
    assert (code, out) == (1, "")
    lines = err.splitlines()
    assert len(lines) == 2
    assert lines[0].startswith("error: no endpoint can be reached (http://127.0.0.1:1:")
    assert lines[1].startswith("hint: check --endpoints")


def test_precedence_of_flags() -> None:
    """Flags after the command's name have the highest priority, then those before it,
    then the environment."""
    environ = {"ETCDCTL_USER": "d", "REVSTORECTL_USER": "c"}
    group_options, command_options = {"flag_user": "b"}, {"flag_user": "a"}
    assert resolve_option("user", command_options, group_options, environ) == "a"
    assert resolve_option("user", {"flag_user": None}, group_options, environ) == "b"
    assert resolve_option("user", {}, {}, environ) == "c"
    assert resolve_option("user", {}, {}, {"ETCDCTL_USER": "d"}) == "d"
    assert resolve_option("user", {}, {}, {}) is None


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("500ms", 0.5), ("5s", 5), ("1.5m", 90), ("2h", 7200), ("3", 3)],
)
def test_durations(text: str, seconds: float) -> None:
    """Durations have Go's syntax or are plain seconds."""
    assert Duration().convert(text, None, None) == seconds


@pytest.mark.parametrize("text", ["", "-1s", "0", "5 parsecs", "ms", "nan"])
def test_invalid_durations(text: str) -> None:
    """The error shows valid examples."""
    with pytest.raises(click.BadParameter, match="500ms"):
        Duration().convert(text, None, None)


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
    """The error has the line and the expected syntax."""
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
    """Invalid UTF-8 is escaped, and JSON output also has it in base64."""
    assert text_of(b"a\xff") == "a\\xff"
    assert fields_of("key", b"a\xff") == {"key": "a\\xff", "key_base64": "Yf8="}
    assert fields_of("key", "\u00e4".encode()) == {"key": "\u00e4"}


def test_sizes() -> None:
    """Sizes are printed with the largest unit that fits."""
    sizes = [0, 1023, 1024, 5 * 1024**2, 3 * 1024**5]
    assert [size_text(size) for size in sizes] == [
        "0 B",
        "1023 B",
        "1.0 KiB",
        "5.0 MiB",
        "3072.0 TiB",
    ]
