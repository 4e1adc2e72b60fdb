"""Anchors, merge keys, scalars and unknown keys in etcd's configuration file."""

from __future__ import annotations

import json
import subprocess

import pytest

from revstore.cli.main import main
from revstore.errors import ConfigError
from revstore_member.server.config.etcd_file import SECTIONS
from tests.plugins.member.config.yaml_file import load
from tests.support.etcd import free_ports, needs_tools, tool

FILES = [
    ("name: a\nname: b", "name", "b"),
    ("name: a\nname:", "name", "default"),
    ("NAME: a", "name", "a"),
    ("name: b\nNAME: a", "name", "b"),
    ("x: &x {name: m}\n<<: *x\nname: a", "name", "a"),
    ("x: &x {name: m}\nname: a\n<<: *x", "name", "m"),
    ("x: &x {name: m}\nz: &z {<<: *x}\n<<: *z", "name", "m"),
    ("<<: [{name: a}, {name: b}]", "name", "a"),
    ("<<: {name: a}\n<<: {name: b}", "name", "b"),
    ('"<<": {name: a}', "name", "default"),
    ("x: &a c\nz: &a b\nname: *a", "name", "b"),
    ("name: a\n---\nname: b", "name", "a"),
    ("name:\ta\t# comment", "name", "a"),
    ("name: 2024-13-45", "name", "2024-13-45"),
    ("name: 12:30", "name", "12:30"),
    ("name: !!str 0123", "name", "0123"),
    ("name: !!binary aGk=", "name", "hi"),
    ("name: ~", "name", "default"),
    ("name: 'null'", "name", "null"),
    ("snapshot-count: 010", "snapshot-count", 8),
    ("snapshot-count: 089", "snapshot-count", 89),
    ("snapshot-count: 1e3", "snapshot-count", 1000),
    ("snapshot-count: 12.0", "snapshot-count", 12),
    ("pre-vote: n", "pre-vote", False),
    ("pre-vote: Off", "pre-vote", False),
]
TLS = """\
listen-client-urls: https://127.0.0.1:1
listen-peer-urls: https://127.0.0.1:2
peer-transport-security: &tls
  cert-file: c
  key-file: k
  trusted-ca-file: ca
  client-cert-auth: true
"""


@pytest.mark.parametrize(("text", "setting", "expected"), FILES)
def test_revstore_reads(tmp_path, text, setting, expected):
    """Each file gives the value that etcd gives."""
    # A file that sets nothing would be refused.
    config = load(tmp_path, f"logger: zap\n{text}").config
    assert config.get(setting) == expected


@pytest.mark.slow
@needs_tools
def test_etcd_reads_the_same(tmp_path):
    """A real etcd logs the table's values when it starts."""
    for number, (text, setting, expected) in enumerate(FILES):
        peer, client = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        file = tmp_path / "etcd.yml"
        file.write_text(
            f"data-dir: {tmp_path / str(number)}\nlogger: zap\nlog-outputs: [stderr]\n"
            f"listen-peer-urls: {peer}\nlisten-client-urls: {client}\n"
            f"advertise-client-urls: {client}\n{text}\n"
        )
        command = [tool("etcd"), "--config-file", file]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as etcd:
            try:
                line = next(s for s in etcd.stderr if '"starting an etcd server"' in s)
            finally:
                etcd.kill()
        assert json.loads(line)[setting] == expected, text


@pytest.mark.parametrize(
    "text",
    [
        "client-transport-security: *tls",
        "client-transport-security:\n  <<: *tls\n  cert-file: other",
        "Client-Transport-Security: {<<: [*tls, {client-cert-auth: false}]}",
        "shared: &all {client-transport-security: *tls}\n<<: *all",
    ],
)
def test_shared_tls_settings_check_client_certificates(tmp_path, text):
    """Every way to reuse a section keeps certificate checks on, without warnings."""
    loaded = load(tmp_path, TLS + text)
    assert loaded.config.client_cert_auth
    assert loaded.warnings == []


def test_overridden_keys_are_reported(tmp_path):
    """A merge key that turns a setting off names both lines."""
    loaded = load(tmp_path, "pre-vote: true\n<<: {pre-vote: false}")
    (warning,) = loaded.warnings
    assert warning.endswith("yml:1: pre-vote is overridden by the merge key on line 2")


@pytest.mark.parametrize("written", ["no", "0123", "1.10", "0x1F", "1_000"])
def test_text_keeps_its_spelling(tmp_path, written):
    """A name that looks like a number or a boolean is not rewritten."""
    loaded = load(tmp_path, f"name: {written}")
    assert loaded.config.name == written
    assert "put it in quotes" in loaded.warnings[0]


def misspellings():
    for section in ("client-transport-security", "peer-transport-security"):
        for key in SECTIONS[section]:
            yield f"{section}:\n  {key[:-1]}: x"
        yield f"{section}:\n  <<: {{merged: 1}}"
        yield f"{section}:\nallowed-cn: [a]"
        yield f"{section[:-1]}: {{auto-tls: true}}"
        yield f"{section.replace('-', '_')}: {{auto-tls: true}}"
    yield "tls: {client-cert-auth: true}"
    yield "client-cert-auht: true"
    yield "discovery-config: {client: {secure: {ca: x}}}"


@pytest.mark.parametrize("text", list(misspellings()))
def test_check_fails_on_unknown_security_keys(tmp_path, capsys, text):
    """etcd would start without the setting."""
    (warning,) = load(tmp_path, text).warnings
    assert main(["config", "check", str(tmp_path / "etcd.conf.yml")]) == 1
    assert capsys.readouterr().err == f"error: {warning}\n"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("x: &x [*x]", r"line 1: \*x has no anchor"),
        ("<<: 3", "<< needs a mapping"),
        ("[a]: b", "a key must be text"),
        ("x: " + "[" * 100 + "]" * 100, "nested too deeply"),
        ("name: [a]", "expected a single value, not a list"),
        ("client-transport-security: true", "must contain indented"),
        ("peer-transport-security:\n\tauto-tls: true", "indent with spaces"),
        ("peer-transport-security:\n\u00a0auto-tls: true", "no-break space"),
        ('data-dir: "C:\\Users"', "single quotes"),
        ("name: \x01", "not valid YAML"),
        ("name:\u00a0a", "no-break space .* on line 1"),
        ("```yaml\nname: a\n```", "Markdown fence on line 1"),
        ("", "contains no settings"),
    ],
)
def test_errors_name_the_cause(tmp_path, text, message):
    """A malformed file is rejected with its cause."""
    with pytest.raises(ConfigError, match=message):
        load(tmp_path, text)
