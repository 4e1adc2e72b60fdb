"""Tests of the commands except ``revstore ctl``: output and exit codes."""

from __future__ import annotations

import json
import subprocess
import sys
import types
from pathlib import Path
from typing import Any

import pytest

from revstore.cli.main import main
from revstore.common import logs
from revstore.config.settings import SETTINGS
from revstore.errors import StorageError


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Remove variables that would configure the commands."""
    import os

    for name in list(os.environ):
        if name.startswith(("REVSTORE_", "ETCD_")):
            monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)


Captured = pytest.CaptureFixture[str]


def run(capsys: Captured, *arguments: str) -> tuple[int, str, str]:
    """Run a command; return the exit code, stdout and stderr."""
    code = main(list(arguments))
    captured = capsys.readouterr()
    return code, captured.out, captured.err


@pytest.mark.parametrize(
    "arguments", [["version"], ["--version"], ["serve", "--version"]]
)
def test_versions(capsys: Captured, arguments: list[str]) -> None:
    """All three forms print the version of revstore and that of the etcd API."""
    code, out, _ = run(capsys, *arguments)
    assert code == 0
    assert "revstore Version: " in out
    assert "\netcd Version: 3.7." in out


def test_version_imports_no_heavy_modules() -> None:
    """``revstore version`` starts quickly because it imports only what it needs."""
    code = (
        "import sys\n"
        "from revstore.cli.main import main\n"
        "assert main(['version']) == 0\n"
        "heavy = {'msgspec', 'pluggy', 'google.protobuf', 'asyncio', 'tomllib'}\n"
        "assert not heavy & set(sys.modules), heavy & set(sys.modules)\n"
    )
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(
    "arguments",
    [
        ["--help"],
        ["-h"],
        ["serve", "--help"],
        ["serve", "-h"],
        ["config", "--help"],
        ["config", "show", "--help"],
        ["config", "check", "--help"],
        ["plugins", "--help"],
        ["plugins", "doctor", "--help"],
    ],
)
def test_all_commands_have_help(capsys: Captured, arguments: list[str]) -> None:
    """``--help`` works for each command."""
    code, out, err = run(capsys, *arguments)
    assert (code, err) == (0, "")
    assert "Usage: revstore" in out


def test_the_help_of_serve_lists_all_settings(capsys: Captured) -> None:
    """No setting is missing from the help."""
    out = run(capsys, "serve", "--help")[1]
    assert [name for name in SETTINGS if f"  --{name}" not in out] == []


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["srve"], "did you mean 'serve'"),
        (["plugins", "list", "--nope"], "No such option"),
        (["plugins", "show"], "Missing argument"),
        (["serve", "--nam=x"], "did you mean --name"),
        (["serve", "stray"], "'stray' is not a flag"),
        (["config", "show", "stray"], "'stray' is not a flag"),
    ],
)
def test_usage_errors(capsys: Captured, arguments: list[str], message: str) -> None:
    """Incorrect usage has the exit code 2 and one error message."""
    code, out, err = run(capsys, *arguments)
    assert (code, out) == (2, "")
    assert message in err
    assert err.count("error: ") == 1
    assert "Traceback" not in err


def test_config_check_reports_all_problems(capsys: Captured, tmp_path: Path) -> None:
    """Each problem is one line, and the exit code is 1."""
    file = tmp_path / "a.toml"
    file.write_text('[server]\nnam = "x"\nmax-txn-ops = 0\n')
    code, out, err = run(capsys, "config", "check", str(file))
    assert (code, out) == (1, "")
    assert err.splitlines() == [
        f"error: {file}:2: there is no setting nam; did you mean name?",
        f"error: {file}:3: max-txn-ops: must be at least 1",
    ]


def test_config_check_includes_plugin_options(capsys: Captured, tmp_path: Path) -> None:
    """Unknown plugins and options are reported with their line."""
    file = tmp_path / "a.toml"
    file.write_text(
        '[server]\nbackend = "memory"\nwal = "x"\n[backend.memory]\ny = 1\n'
    )
    code, _, err = run(capsys, "config", "check", str(file))
    assert code == 1
    assert f"error: {file}:3: there is no wal plugin 'x'" in err
    assert f"error: {file}:5: backend 'memory' has no options, so 'y' cannot" in err


def test_config_check_rejects_a_cluster_with_solo(
    capsys: Captured, tmp_path: Path
) -> None:
    """Several members require a consensus plugin that supports them."""
    file = tmp_path / "a.toml"
    file.write_text(
        '[server]\nbackend = "memory"\nconsensus = "solo"\n'
        'initial-cluster = "default=http://localhost:2380,b=http://10.0.0.2:2380"\n'
    )
    code, _, err = run(capsys, "config", "check", str(file))
    assert code == 1
    assert (
        "has 2 members but consensus 'solo' supports only one; use consensus=raft"
        in err
    )


def test_config_check_accepts_a_valid_file(
    capsys: Captured, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The result does not depend on the environment."""
    monkeypatch.setenv("REVSTORE_MAX_TXN_OPS", "0")
    file = tmp_path / "a.toml"
    file.write_text('[server]\nbackend = "memory"\nmemory-mlock = true\n')
    code, out, err = run(capsys, "config", "check", str(file))
    assert (code, out) == (0, f"{file}: ok\n")
    assert err.startswith(f"warning: {file}:3: memory-mlock has no effect:")


def test_config_show(capsys: Captured, monkeypatch: pytest.MonkeyPatch) -> None:
    """The table and the JSON output have each setting with its value and origin."""
    monkeypatch.setenv("ETCD_NAME", "n")
    arguments = [
        "config",
        "show",
        "--profile=embedded",
        "--auto-compaction-retention=1",
    ]
    code, out, _ = run(capsys, *arguments)
    assert code == 0
    rows = {line.split()[0]: line.split(None, 2)[1:] for line in out.splitlines()}
    assert rows["name"] == ["n", "environment ETCD_NAME"]
    assert rows["auto-compaction-retention"] == [
        "1h",
        "flag --auto-compaction-retention",
    ]
    assert rows["log-level"] == ["warn", "profile embedded"]
    code, out, _ = run(capsys, *arguments, "--json")
    document = json.loads(out)
    assert set(document) >= set(SETTINGS)
    assert document["name"] == {
        "value": "n",
        "text": "n",
        "origin": "environment ETCD_NAME",
    }
    assert document["auto-compaction-retention"]["value"] == 3600
    assert set(rows) - {"SETTING"} == set(document)


def test_plugins_list(capsys: Captured) -> None:
    """All plugins are listed without loading their drivers."""
    before = set(sys.modules)
    code, out, _ = run(capsys, "plugins", "list")
    assert code == 0
    assert out.splitlines()[0].split()[:3] == ["NAME", "KIND", "VERSION"]
    assert "memory" in out
    code, out, _ = run(capsys, "plugins", "list", "--json")
    names = {report["name"]: report for report in json.loads(out)}
    assert names["memory"]["kind"] == "backend"
    assert names["memory"]["status"] == "ok"
    assert not {"lmdb", "rocksdict", "grpc"} & (set(sys.modules) - before)


def test_plugins_show(capsys: Captured) -> None:
    """The output has capabilities and options; an unknown name gets a suggestion."""
    code, out, _ = run(capsys, "plugins", "show", "memory")
    assert code == 0
    assert "backend memory: " in out
    assert "persistent = False" in out
    code, out, _ = run(capsys, "plugins", "show", "lmdb", "--json")
    detail = json.loads(out)[0]
    assert detail["extra"] == "lmdb"
    assert all({"name", "type", "default"} == set(each) for each in detail["options"])
    code, out, err = run(capsys, "plugins", "show", "memry")
    assert (code, out) == (1, "")
    assert "did you mean 'memory'?" in err


def test_plugins_doctor(capsys: Captured, monkeypatch: pytest.MonkeyPatch) -> None:
    """If a driver is missing, the output names the extra to install and the exit code
    is 1."""
    monkeypatch.setitem(sys.modules, "lmdb", None)
    for name in [name for name in sys.modules if name.startswith("revstore_lmdb")]:
        monkeypatch.delitem(sys.modules, name)
    code, out, err = run(capsys, "plugins", "doctor")
    assert code == 1
    assert "ok    backend memory\n" in out
    assert "FAIL  backend lmdb\n" in out
    assert "pip install 'revstore[lmdb]'" in out
    assert "plugins cannot be used" in err
    code, out, _ = run(capsys, "plugins", "doctor", "--json")
    problems = {each["name"]: each["problem"] for each in json.loads(out)}
    assert problems["memory"] == ""
    assert "revstore[lmdb]" in problems["lmdb"]


def fake_server(monkeypatch: pytest.MonkeyPatch, outcome: Any) -> list[Any]:
    """Replace the server and return the list of its calls."""
    calls: list[Any] = []

    def run_server(loaded: Any) -> int:
        calls.append(loaded)
        if isinstance(outcome, BaseException):
            raise outcome
        logs.get("revstore.test").info("serving", name=loaded.config.name)
        return int(outcome)

    module = types.ModuleType("revstore.server.server")
    module.run = run_server  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "revstore.server.server", module)
    import revstore.replica

    monkeypatch.setattr(revstore.replica, "server", module, raising=False)
    return calls


def test_serve_starts_the_server(
    capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server gets the loaded configuration, and its result is the exit code."""
    calls = fake_server(monkeypatch, 0)
    code, out, err = run(
        capsys, "serve", "-name", "x", "--backend=memory", "--memory-mlock"
    )
    assert (code, out) == (0, "")
    assert calls[0].config.name == "x"
    lines = [json.loads(line) for line in err.splitlines()]
    assert [line["msg"] for line in lines] == ["configuration", "serving"]
    assert "memory-mlock has no effect" in lines[0]["warning"]
    assert lines[1]["name"] == "x"
    assert fake_server(monkeypatch, 1) == []
    assert run(capsys, "serve", "--backend=memory")[0] == 1


def test_serve_rejects_invalid_configurations(
    capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Invalid settings, plugins and options are reported before the server starts."""
    calls = fake_server(monkeypatch, 0)
    for arguments, message in (
        (["--max-txn-ops=0"], "flag --max-txn-ops: max-txn-ops: must be at least 1"),
        (["--backend=memori"], "flag --backend: there is no backend plugin 'memori'"),
        (["--backend=memory", "--set=memory.x=1"], "flag --set: backend 'memory' has"),
        (["--config-file=etcd.yaml"], "etcd.yaml cannot be read"),
        (["--config=none.toml"], "none.toml cannot be read"),
    ):
        code, _, err = run(capsys, "serve", *arguments)
        assert code == 1
        assert message in err
        assert "Traceback" not in err
    assert calls == []


def test_tracebacks_are_printed_on_request(
    capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Errors are one line, with a traceback only for --debug or REVSTORE_DEBUG."""
    fake_server(monkeypatch, StorageError("disk failed"))
    arguments = ["serve", "--backend=memory"]
    assert run(capsys, *arguments) == (1, "", "error: disk failed\n")
    for code, _, err in (
        run(capsys, *arguments, "--debug"),
        run(capsys, "--debug", *arguments),
    ):
        assert code == 1
        assert "Traceback" in err
        assert err.endswith("error: disk failed\n")
    monkeypatch.setenv("REVSTORE_DEBUG", "1")
    assert "Traceback" in run(capsys, *arguments)[2]
    monkeypatch.delenv("REVSTORE_DEBUG")
    fake_server(monkeypatch, KeyError("x"))
    assert "this is a bug in revstore (KeyError)" in run(capsys, *arguments)[2]
    fake_server(monkeypatch, KeyboardInterrupt())
    assert run(capsys, *arguments)[2] == "error: interrupted\n"
