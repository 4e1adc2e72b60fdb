"""Empty files, passwords, Kubernetes' variables, and an audit log that was asked for."""

import json
from itertools import product

import pytest

from revstore import redaction
from revstore.errors import ConfigError, UsageError
from revstore_member.server.config.all_flags import all_settings, known_flags
from revstore_member.server.server import explicit_settings
from tests.support.cli import cli
from tests.support.config import load

SECRETS = [name for name, setting in all_settings().items() if setting.is_secret]
__all__ = ["cli"]

SECRET = "Zq81xSecret"
BLANK = ["", "\n \t\r\n", "# data-dir = 'x'\n", "\n# a\r\n  # b\x1a"]
HOLLOW = {
    "toml": ["[server]\n", "[server]\n# name = 'a'\n[backend.lmdb]\n"],
    "yaml": ["---\n", "--- # a\n...\n", "{}", "null", "name:\ndata-dir: ~\n"],
    "json": ["{}", " { }\n", '{"client-transport-security": {"cert-file": null}}'],
    "conf": ["---\n", "{}", "[server]"],
}


@pytest.fixture(autouse=True)
def no_known_secrets(monkeypatch):
    monkeypatch.setattr(redaction, "_secrets", set())


def variable_for(name, prefix="ETCD"):
    return f"{prefix}_{name}".upper().replace("-", "_")


@pytest.mark.parametrize("suffix", HOLLOW)
def test_file_without_settings_is_refused(tmp_path, suffix):
    """That holds for every format and encoding, and for both flags."""
    path = tmp_path / f"server.{suffix}"
    for text, encoding in product(
        BLANK + HOLLOW[suffix], ("utf-8", "utf-8-sig", "utf-16")
    ):
        path.write_bytes(text.replace("\t", " ").encode(encoding))
        for flag in ("--config", "--config-file"):
            with pytest.raises(ConfigError) as refusal:
                load(flag, str(path))
            is_other_format = flag == "--config-file" and "[" in text
            assert is_other_format or "contains no settings" in str(refusal.value)


def service_links(service, address, protocol):
    """Return what the kubelet makes of a Service with one port, named cert-file."""
    host = f"[{address}]" if ":" in address else address
    url, port = f"{protocol}://{host}:2379", f"PORT_2379_{protocol.upper()}"
    values = {
        "SERVICE_HOST": address,
        "SERVICE_PORT": "2379",
        "SERVICE_PORT_CERT_FILE": "2379",
        "PORT": url,
        port: url,
        f"{port}_PROTO": protocol,
        f"{port}_PORT": "2379",
        f"{port}_ADDR": address,
    }
    return {f"{service}_{suffix}": value for suffix, value in values.items()}


@pytest.mark.parametrize("prefix", ["ETCD", "REVSTORE", "REVSTORE_SET", "ECTD"])
def test_services_of_any_name_change_nothing(prefix):
    """A Service may be named after any flag or plugin, or a part of its name."""
    parts = [name.split("-") for name in (*known_flags(), "archive-key-file", "lmdb")]
    names = {"-".join(words[: n + 1]) for words in parts for n in range(len(words))}
    environ = service_links(prefix, "fd00::1", "sctp")
    for name in names:
        environ |= service_links(variable_for(name, prefix), "10.0.0.1", "tcp")
    assert load(environ=environ) == load()


def test_settings_that_resemble_a_services_variable():
    """A flag or an option that ends in "port" is still read."""
    with pytest.raises(ConfigError, match="socket-reuse-port"):
        load(environ={"ETCD_SOCKET_REUSE_PORT": "true"})
    options = load(environ={"REVSTORE_SET_LMDB_SERVICE_PORT": "1"}).plugin_options
    assert options["backend"] == {"service_port": "1"}


def shown(**sources):
    """Return all that a configuration prints or logs, with only its own redaction."""
    redaction._secrets.clear()
    try:
        loaded = load(**sources)
    except ConfigError as error:
        return str(error)
    return redaction.redact(f"{explicit_settings(loaded)} {loaded.warnings}")


@pytest.mark.slow
@pytest.mark.parametrize("user", ["", "ann"])
def test_no_setting_shows_a_password(tmp_path, user):
    """A URL with one is refused or redacted, from a variable and from either file."""
    url = f"http://{user}:{SECRET}@127.0.0.1:2379"
    for name in all_settings():
        (tmp_path / "a.toml").write_text(f'[server]\n{name} = ["{url}"]')
        (tmp_path / "a.yaml").write_text(f"{name}: {url}")
        texts = [shown(file=tmp_path / file) for file in ("a.toml", "a.yaml")]
        texts.append(shown(environ={variable_for(name): url}))
        assert SECRET.lower() not in " ".join(texts).lower(), name


@pytest.mark.parametrize("separator", ["", ",", "/", "=", "#", "?", "@", " ", ":"])
@pytest.mark.parametrize(
    ("name", "start"),
    [
        ("advertise-client-urls", "http://"),
        ("advertise-client-urls", "unix://"),
        ("initial-advertise-peer-urls", "http://h:1,https://ann"),
        ("initial-cluster", "default=http://localhost:2380,b=http://"),
        ("discovery-endpoints", "ann"),
    ],
)
def test_published_url_with_a_password_is_refused(name, start, separator):
    """No part of the password is quoted, whatever characters it has."""
    url = f"{start}:{SECRET}{separator}{SECRET}@127.0.0.1:2379"
    with pytest.raises(ConfigError, match="no user or password") as refusal:
        load(environ={variable_for(name): url})
    assert SECRET not in f"{refusal.value.problems}"


def test_at_sign_outside_of_credentials():
    """A socket's path and a member's name may have one."""
    socket = "unix:///run/etcd@a/b:1.sock"
    flags = ["--name=a@b", "--initial-cluster=a@b=http://localhost:2380"]
    loaded = load(*flags, f"--listen-client-urls={socket}")
    assert loaded.config.advertise_client_urls == (socket,)


@pytest.mark.parametrize("name", SECRETS)
def test_secret_of_the_wrong_type_is_not_quoted(tmp_path, name):
    """TOML takes a password of digits for a number."""
    (tmp_path / "a.toml").write_text(f"[server]\n{name} = 73914628")
    assert "in quotes" in (text := shown(file=tmp_path / "a.toml"))
    assert "73914628" not in text


@pytest.mark.parametrize("name", SECRETS)
def test_secret_with_a_space_is_not_quoted(name):
    """A shell splits it into two arguments."""
    with pytest.raises(UsageError, match="quote its value") as refusal:
        load(f"--{name}", "first", SECRET)
    assert SECRET not in str(refusal.value)


@pytest.mark.slow
def test_ctl_redacts_an_endpoint(cli, monkeypatch):
    """A variable's password stays out of the error, as a flag's does."""
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", f"http://ann:{SECRET}@127.0.0.1:1")
    assert "ann:<redacted>@" in cli.error("ctl get a")


@pytest.mark.slow
def test_config_show_redacts_an_option(cli, monkeypatch, tmp_path):
    """An option that is not declared as a secret may have a password all the same."""
    monkeypatch.setenv("REVSTORE_SET_LMDB_READERS_MAX", f"db://ann:{SECRET}@host")
    assert SECRET not in cli.error("config show")


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("stdout", "stdout"),
        ("/dev/stdout", "stdout"),
        ("STDERR", "stderr"),
        ("default", "stderr"),
        ("file:///log/a", "/log/a"),
        ("/log/stdout",) * 2,
    ],
)
def test_audit_log_beside_etcds_file(tmp_path, text, meant):
    """Its flag and variable apply, and take the names that log-outputs takes."""
    (tmp_path / "a.json").write_text(json.dumps({"name": "a"}))
    flag = f"--config-file={tmp_path / 'a.json'}"
    assert load(flag, f"--audit-log={text}").config.get("audit-log") == meant
    assert load(flag, environ={"ETCD_AUDIT_LOG": text}).config.get("audit-log") == meant


@pytest.mark.parametrize("text", ["true", "off", "systemd/journal", "stdout,a.log"])
def test_audit_log_that_names_no_file(text):
    """A file of that name would be collected by nothing."""
    with pytest.raises(ConfigError, match="not one file"):
        load(f"--audit-log={text}")


@pytest.mark.parametrize(
    ("file", "environ"),
    [
        ("name: a\naudit_log: a.log", {}),
        ("name: a\n---\naudit-log: a.log", {}),
        ("audit-log: a.log\naudit-log: ''", {}),
        ("client-transport-security:\n  audit-log: a.log", {}),
        ("[backend.rocksdb]\naudit-log = 'a.log'", {}),
        ("name: a", {"REVSTORE_AUDIT_LOG_FILE": "a.log"}),
        ("name: a", {"ECTD_AUDIT_LOG": "a.log"}),
    ],
)
def test_ignored_audit_log_stops_the_start(tmp_path, file, environ):
    """A slip does not leave a server without the log."""
    (tmp_path / "settings").write_text(file)
    assert load(file=tmp_path / "settings", environ=environ).unsafe


def test_audit_log_is_not_swallowed():
    """After an empty shell variable, the flag would become another flag's value."""
    with pytest.raises(UsageError, match="needs a value"):
        load("--name", "--audit-log=a.log")
