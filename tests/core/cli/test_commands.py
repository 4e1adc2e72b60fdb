"""Output and exit codes for the commands that do not need a server."""

from __future__ import annotations

import json
import sys
from importlib import metadata
from pathlib import Path
from unittest.mock import Mock

import click
import pytest

from revstore.cli import main
from revstore.common import kernels, logs
from revstore.errors import StorageError
from revstore.plugin.sources import SERVER_COMMANDS
from revstore.version import revstore_version
from revstore_member.server.config.all_flags import all_settings
from revstore_member.server.config.load import LoadedConfig
from revstore_member.state.mvcc.rows import meta_row
from tests.support.cli import Cli
from tests.support.process import run_command


@pytest.mark.parametrize("line", ["version", "--version", "serve --version"])
def test_version(cli: Cli, line: str) -> None:
    """All three forms print the same lines; new ones come last, for scripts."""
    fields = dict(row.split(": ", 1) for row in cli.out(line).splitlines())
    assert list(fields) == [
        *("revstore Version", "etcd Version", "Python Version", "OS/Arch"),
        *("Kernels", "Data Format"),
    ]
    assert fields["revstore Version"] == revstore_version()
    assert fields["etcd Version"].startswith("3.7.")
    assert fields["Kernels"] == kernels.status()
    assert fields["Data Format"] == str(meta_row.FORMAT)


def test_no_heavy_imports() -> None:
    """``version`` and ``ctl --help`` start quickly, importing only what they need."""
    code = (
        "import sys\n"
        "from revstore.cli.main import main\n"
        "heavy = {'google.protobuf', 'asyncio', 'tomllib'}\n"
        "assert main(['version']) == 0\n"
        "assert not (heavy | {'msgspec', 'pluggy'}) & set(sys.modules)\n"
        "assert main(['ctl', '--help']) == 0\n"
        "assert not heavy & set(sys.modules), heavy & set(sys.modules)\n"
    )
    run_command(sys.executable, "-c", code)


@pytest.mark.parametrize("flag", ["--help", "-h"])
def test_every_command_has_help(cli: Cli, flag: str) -> None:
    """Every command prints its usage; ``ctl`` subcommands also list shared flags."""
    context, own = click.Context(main.cli), [*SERVER_COMMANDS, *main._COMMANDS]

    def check(path: str, command: click.Command | None) -> None:
        out = cli.out(f"{path} {flag}")
        assert f"Usage: revstore{path}" in out
        if isinstance(command, click.Group):
            for name in command.list_commands(context) if path else own:
                check(f"{path} {name}", command.get_command(context, name))
        else:
            assert ("--endpoints" in out) == path.startswith(" ctl")

    check("", main.cli)


def test_serve_help_lists_all_settings(cli: Cli) -> None:
    """No setting is missing from the help text."""
    out = cli.out("serve --help")
    assert [name for name in all_settings() if f"  --{name}" not in out] == []


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("srve", "did you mean 'serve'"),
        ("plugins list --nope", "No such option"),
        ("plugins show", "Missing argument"),
        ("serve --nam=x", "did you mean --name"),
        ("serve stray", "'stray' is not a flag"),
        ("config show stray", "'stray' is not a flag"),
    ],
)
def test_usage_errors(cli: Cli, line: str, message: str) -> None:
    """Incorrect usage exits with code 2 and a single error message."""
    err = cli.error(line, 2)
    assert message in err
    assert err.count("error: ") == 1


def test_config_check_reports_all_problems(cli: Cli) -> None:
    """Each problem gets its own line."""
    Path("a.toml").write_text('[server]\nnam = "x"\nmax-txn-ops = 0\n')
    assert cli.error("config check a.toml").splitlines() == [
        "error: a.toml:2: unknown setting nam; did you mean name?",
        "error: a.toml:3: max-txn-ops: must be at least 1",
    ]


def test_config_check_includes_plugin_options(cli: Cli) -> None:
    """Unknown plugins and options are reported with their line numbers."""
    text = '[server]\nbackend = "memory"\nwal = "x"\n[backend.memory]\ny = 1\n'
    Path("a.toml").write_text(text)
    err = cli.error("config check a.toml")
    assert "error: a.toml:3: there is no wal plugin 'x'" in err
    assert "error: a.toml:5: backend 'memory' has no options, so 'y' cannot" in err


def test_config_check_rejects_solo_cluster(cli: Cli) -> None:
    """Multiple members require a consensus plugin that supports them."""
    Path("a.toml").write_text(
        '[server]\nbackend = "memory"\nconsensus = "solo"\n'
        'initial-cluster = "default=http://localhost:2380,b=http://10.0.0.2:2380"\n'
    )
    message = "has 2 members but consensus 'solo' supports only one; use consensus=raft"
    assert message in cli.error("config check a.toml")


def test_config_check_valid_file(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    """A valid file passes regardless of the environment."""
    monkeypatch.setenv("REVSTORE_MAX_TXN_OPS", "0")
    Path("a.toml").write_text('[server]\nbackend = "memory"\nmemory-mlock = true\n')
    code, out, err = cli.run("config check a.toml")
    assert (code, out) == (0, "a.toml: ok\n")
    assert err.startswith("warning: a.toml:3: memory-mlock has no effect:")


def test_config_show(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both the table and the JSON output list each setting's value and origin."""
    monkeypatch.setenv("ETCD_NAME", "n")
    retention, origin = "auto-compaction-retention", "environment ETCD_NAME"
    command = f"config show --profile=embedded --{retention}=1"
    lines = cli.out(command).splitlines()
    rows = {line.split()[0]: line.split(None, 2)[1:] for line in lines}
    assert rows["name"] == ["n", origin]
    assert rows[retention] == ["1h", f"flag --{retention}"]
    assert rows["log-level"] == ["warn", "profile embedded"]
    document = json.loads(cli.out(f"{command} --json"))
    assert set(rows) - {"SETTING"} == set(document) >= set(all_settings())
    assert document["name"] == {"value": "n", "text": "n", "origin": origin}
    assert document[retention]["value"] == 3600


def test_config_show_hides_passwords(cli: Cli) -> None:
    """Passwords are redacted in both output formats."""
    command = "config show --discovery-user=u:hunter2 --discovery-password=hunter2"
    for out in (cli.out(command), cli.out(f"{command} --json")):
        assert "hunter2" not in out
        assert "<redacted>" in out


def test_plugins_list(cli: Cli) -> None:
    """All plugins are listed without loading their drivers."""
    before = set(sys.modules)
    code, out, _ = cli.run("plugins list")
    assert (code, out.split()[:3]) == (0, ["NAME", "KIND", "VERSION"])
    assert "memory" in out
    reports = json.loads(cli.out("plugins list --json"))
    memory = next(report for report in reports if report["name"] == "memory")
    assert (memory["kind"], memory["status"]) == ("backend", "ok")
    assert not {"lmdb", "rocksdict", "grpc"} & (set(sys.modules) - before)


def test_plugins_show(cli: Cli) -> None:
    """Capabilities and options are shown; a misspelled name gets a suggestion."""
    out = cli.out("plugins show memory")
    assert "backend memory: " in out
    assert "persistent = False" in out
    (detail,) = json.loads(cli.out("plugins show lmdb --json"))
    assert detail["extra"] == "lmdb"
    fields = {frozenset(option) for option in detail["options"]}
    assert fields == {frozenset({"name", "type", "default", "secret", "flag"})}
    assert "did you mean 'memory'?" in cli.error("plugins show memry")


def test_plugins_doctor(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    """A broken driver fails the check, and the output says which extra to install."""
    monkeypatch.setitem(sys.modules, "lmdb", None)
    for name in [name for name in sys.modules if name.startswith("revstore_lmdb")]:
        monkeypatch.delitem(sys.modules, name)
    code, out, err = cli.run("plugins doctor")
    assert code == 1
    assert "ok    backend memory\n" in out
    assert "FAIL  backend lmdb\n" in out
    assert "pip install 'lmdb>=" in out
    assert "plugins cannot be used" in err
    _, out, _ = cli.run("plugins doctor --json")
    problems = {report["name"]: report["problem"] for report in json.loads(out)}
    assert problems["memory"] == ""
    assert "pip install 'lmdb>=" in problems["lmdb"]


def test_doctor_skips_what_is_not_installed(cli: Cli, monkeypatch: pytest.MonkeyPatch):
    """A plugin with an external log needs no service, and fails only if asked for."""
    assert cli.run("plugins doctor postgres")[:2] == (0, "ok    consensus postgres\n")
    found = metadata.distributions
    monkeypatch.setattr(
        metadata,
        "distributions",
        lambda **query: [] if "psycopg" in query.get("name", "") else found(**query),
    )
    code, out, _ = cli.run("plugins doctor")
    assert code == 0
    assert "skip  consensus postgres\n" in out
    assert cli.run("plugins doctor postgres")[0] == 1


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """A mock for the function that runs the server."""
    mock = Mock()
    monkeypatch.setattr("revstore_member.server.server.run", mock)
    return mock


@pytest.mark.parametrize("status", [0, 1])
def test_serve_starts_server(cli: Cli, server: Mock, status: int) -> None:
    """The server gets the loaded configuration, and its result is the exit code."""

    def run(loaded: LoadedConfig) -> int:
        logs.get("revstore.test").info("serving", name=loaded.config.name)
        return status

    server.side_effect = run
    log = cli.error("serve -name x --backend=memory --memory-mlock", status)
    warning, started = map(json.loads, log.splitlines())
    assert warning["msg"] == "configuration"
    assert "memory-mlock has no effect" in warning["warning"]
    assert (started["msg"], started["name"]) == ("serving", "x")


def test_serve_rejects_invalid_config(cli: Cli, server: Mock) -> None:
    """Invalid settings, plugins and options are reported before the server starts."""
    for flags, message in (
        ("--max-txn-ops=0", "flag --max-txn-ops: max-txn-ops: must be at least 1"),
        ("--backend=memori", "flag --backend: there is no backend plugin 'memori'"),
        ("--backend=memory --set=memory.x=1", "flag --set: backend 'memory' has"),
        ("--config-file=etcd.yaml", "etcd.yaml cannot be read"),
        ("--config=none.toml", "none.toml cannot be read"),
    ):
        assert message in cli.error(f"serve {flags}")
    server.assert_not_called()


def test_tracebacks(cli: Cli, server: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    """Errors are one line, with a traceback only for --debug or REVSTORE_DEBUG."""
    server.side_effect = KeyError("x")
    assert "this is a bug in revstore (KeyError)" in cli.error("serve")
    server.side_effect = KeyboardInterrupt()
    assert cli.error("serve") == "error: interrupted\n"
    server.side_effect = StorageError("disk failed")
    logged, printed = cli.error("serve").splitlines()
    assert json.loads(logged)["error"] == "disk failed"
    assert printed == "error: disk failed"
    for line, debug in (("serve --debug", ""), ("--debug serve", ""), ("serve", "1")):
        monkeypatch.setenv("REVSTORE_DEBUG", debug)
        code, _, err = cli.run(line)
        assert code == 1
        assert "Traceback" in err
        assert err.endswith("error: disk failed\n")
