"""Options of third-party plugins: secrets, server flags and peer transports."""

from __future__ import annotations

import json
import traceback
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore import redaction
from revstore.cli.main import main
from revstore.common import logs
from revstore.errors import ConfigError, RevstoreError, StorageError
from revstore_bench.subjects import parse_subjects
from revstore_conformance.checks import run_check
from revstore_conformance.harness import find
from revstore_conformance.html_report import to_html
from revstore_conformance.report import make_report
from revstore_member.server.config.load import load_config
from revstore_member.server.config.parser import parse_flags
from revstore_member.server.config.plugins import plugin_problems
from revstore_member.server.member_settings import member_settings
from revstore_member.server.server import peer_settings

PASSWORD = "hunter2-s3cret"
DSN = f"db://admin:{PASSWORD}@example.invalid/main"
BACKEND = """
    from typing import Annotated, Literal
    import msgspec
    from revstore.hookspecs import BackendPlugin, hookimpl
    from revstore.plugin import SECRET, Secret
    from revstore_memory.declarations import CAPABILITIES

    class Options(msgspec.Struct, frozen=True):
        dsn: Secret = ""
        pin: Annotated[int, SECRET] | None = None
        mode: Literal["fast", "safe"] = "safe"
        relaxed: bool = False

        def __post_init__(self):
            if self.dsn.endswith("!"):
                raise ValueError(f"cannot parse {self.dsn!r}")

    def make(directory, keyspaces, options):
        raise RuntimeError("login failed: " + options.dsn.split(":")[2].split("@")[0])

    @hookimpl
    def revstore_register_backend(register):
        register(BackendPlugin(
            name="remote", summary="x", capabilities=CAPABILITIES, factory=make,
            options=Options, flag_options={"unsafe-no-fsync": "relaxed"}, api_version=2,
        ))
"""
TRANSPORT = """
    import msgspec
    from revstore.hookspecs import TransportPlugin, hookimpl
    from revstore.plugin import PluginManager

    class Options(msgspec.Struct, frozen=True):
        window: int = 1

    def make(options):
        transport = PluginManager().make_transport("tcp")
        transport.window = options.window
        return transport

    @hookimpl
    def revstore_register_transport(register):
        register(TransportPlugin(
            name="wire", summary="x", factory=make, options=Options, api_version=2,
            capabilities=PluginManager().find("transport", "tcp").capabilities,
        ))
"""


@pytest.fixture(autouse=True)
def _plugins(site, monkeypatch):
    monkeypatch.setattr(redaction, "_secrets", set())
    site.plugin("remote", BACKEND)
    site.plugin("wire", TRANSPORT)


@pytest.mark.parametrize("command", ["config show", "config show --json", "serve"])
@pytest.mark.parametrize(
    "option",
    [
        f"remote.dsn={DSN}",
        f"remote.dsn={DSN}!",
        f"remote.dns={DSN}",
        f"remote.pin={PASSWORD}",
        f"dsn={DSN}",
        f"remote.dsn:{DSN}",
    ],
)
def test_commands_never_print_a_secret(command, option, tmp_path, capfd):
    """A secret stays hidden if it is valid, invalid, misspelled or quoted by a driver."""
    flags = ["--backend=remote", f"--data-dir={tmp_path / 'data'}", f"--set={option}"]
    status = main(["--debug", *command.split(), *flags])
    output = "".join(capfd.readouterr())
    assert status != 0 or redaction.REDACTED in output
    assert output
    assert PASSWORD not in output


@pytest.mark.parametrize("dsn", [DSN, DSN + "!"])
def test_tracebacks_show_no_secret(dsn, manager, tmp_path):
    """A program that prints revstore's exception does not print the driver's."""
    with pytest.raises(RevstoreError, match="<redacted>") as caught:
        manager.make_backend("remote", tmp_path / "data", ["a"], {"dsn": dsn})
    assert PASSWORD not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize("log_format", ["json", "console"])
def test_logs_show_no_secret(log_format, manager, capsys):
    """Messages, nested fields and stack traces are all redacted."""
    manager.convert_options("backend", "remote", {"dsn": DSN})
    with logs.setup("info", log_format):
        try:
            raise OSError(DSN)
        except OSError as error:
            logs.get("driver").exception(f"to {DSN}", a=[{"b": PASSWORD}], error=error)
    output = capsys.readouterr().err
    assert PASSWORD not in output
    assert output.count(redaction.REDACTED) >= 4


@pytest.mark.slow
@given(
    st.text(st.characters(exclude_categories=["Cs"]), min_size=1).map("pw-{}-pw".format)
)
def test_a_password_is_redacted_however_it_is_quoted(password):
    """The password in a URL is found even after a driver has decoded and quoted it."""
    redaction._secrets.clear()
    redaction.add_secret(f"db://user:{quote(password, safe='')}@host/name")
    for text in (
        password,
        repr(password),
        json.dumps(password),
        str(password.encode()),
    ):
        assert "pw-" not in str(StorageError(f"cannot log in with {text}"))


def test_benchmarks_name_subjects_without_secrets():
    """Subjects keep their real options, but their names and configuration do not."""
    names = [f"remote:dsn={DSN},mode=fast", f"remote:dsn={DSN}2,mode=fast"]
    first, second = parse_subjects(names, "embedded")
    assert first.name == "remote:dsn=<redacted>,mode=fast" != second.name
    assert first.arguments()["backend_options"]["dsn"] == DSN
    assert 'dsn = "<redacted>"' in first.to_toml()


def test_conformance_reports_show_no_secret(tmp_path):
    """No report format has the secret in its options, failures or replay commands."""
    subject = find("remote", options={"dsn": DSN})
    with subject.harness(tmp_path) as harness:
        outcome = run_check(next(iter(subject.checks().values())), harness)
    report = make_report(subject, [outcome], 0.0)
    for text in (
        report.to_text(),
        report.to_json(),
        report.to_junit(),
        to_html(report),
    ):
        assert "login failed" in str(text)
        assert PASSWORD not in str(text)


def test_show_describes_options_and_the_version(capsys):
    """``plugins show`` lists choices, secrets, flags and the version in effect."""
    assert main(["plugins", "show", "remote"]) == main(["plugins", "show", "raft"]) == 0
    output = capsys.readouterr().out
    assert "mode ('fast' | 'safe') = 'safe'" in output
    assert "dsn (str, secret) = ''" in output
    assert "pre_vote (bool) = True  (follows --pre-vote)" in output
    assert "api version   0" not in output


def test_flags_reach_the_options_that_follow_them():
    """A flag sets the declared option of any plugin, but only if it was changed."""
    flags = ["--backend=remote", "--consensus=raft"]
    settings = member_settings(load_config(parse_flags(flags), {}))
    assert (
        not settings.backend.options | settings.wal.options | settings.consensus.options
    )
    flags += ["--unsafe-no-fsync", "--pre-vote=false"]
    settings = member_settings(load_config(parse_flags(flags), {}))
    assert settings.backend.options == {"relaxed": True}
    assert settings.wal.options == {"unsafe_no_fsync": True}
    assert settings.consensus.options == {"pre_vote": False}


def test_peer_transport_gets_its_options(manager):
    """Options for the peer transport are validated and passed to its factory."""
    flags = parse_flags(["--consensus=raft", "--peer-transport=wire"])
    loaded = load_config(flags, {"REVSTORE_SET_WIRE_WINDOW": "7"})
    peers = peer_settings(loaded.config, manager, {}, loaded.peer_transport_options)
    assert peers.transport.window == 7
    loaded = load_config(flags, {"REVSTORE_SET_WIRE_WINDOW": "wide"})
    assert "REVSTORE_SET_WIRE_WINDOW" in plugin_problems(loaded, manager)[0]


def test_options_unsafe_with_etcd_are_judged_by_value(manager):
    """The text "false" from a flag does not count as enabling an option."""
    flags = ["--consensus=raft", "--peer-transport=etcd"]
    off = load_config(parse_flags([*flags, "--set=raft.lease_reads=false"]), {})
    assert peer_settings(off.config, manager, off.plugin_options["consensus"])
    with pytest.raises(ConfigError, match=r"raft\.lease_reads relies on"):
        peer_settings(off.config, manager, {"lease_reads": True})


@pytest.mark.parametrize(
    ("flags", "is_refused"),
    [
        ("", False),
        ("--peer-cert-file={file} --peer-key-file={file}", True),
        ("--peer-auto-tls", True),
        ("--initial-cluster=default=http://localhost:2380,b=https://b:2380", True),
        ("--peer-auto-tls --consensus=solo", False),
    ],
)
def test_peer_tls_is_never_dropped(flags, is_refused, site, request):
    """A transport without TLS is refused wherever the members would need it."""
    declared = 'PluginManager().find("transport", "tcp").capabilities'
    without_tls = f"msgspec.structs.replace({declared}, tls=False)"
    site.plugin(
        "bare", TRANSPORT.replace("wire", "bare").replace(declared, without_tls)
    )
    words = ["--peer-transport=bare", *flags.format(file=__file__).split()]
    loaded = load_config(parse_flags(words), {})
    problems = plugin_problems(loaded, request.getfixturevalue("manager"))
    assert ["plaintext" in problem for problem in problems] == [True] * is_refused
