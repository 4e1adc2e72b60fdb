"""A server never starts without protection that its configuration asks for."""

from __future__ import annotations

import re

import pytest

from revstore.cli.main import main
from revstore.errors import UsageError
from revstore_member.server.config.etcd_file import SECTIONS
from revstore_member.server.config.load import load_config
from revstore_member.server.config.parser import parse_flags
from tests.plugins.member.config.yaml_file import SAMPLE, load
from tests.support.server import start_server

CLIENT, PEER = "client-transport-security", "peer-transport-security"
ASKING = {
    "client-cert-auth": "true",
    "trusted-ca-file": "ca",
    "allowed-cn": "app",
    "allowed-hostname": "app.example",
    "crl-file": "crl",
    "cert-file": "cert",
    "auto-tls": "true",
}
KEYS = [(section, key) for section in (CLIENT, PEER) for key in ASKING]
PROTECTIONS = {SECTIONS[section][key]: ASKING[key] for section, key in KEYS} | {
    "host-whitelist": "db.example",
    "enable-grpc-gateway": "false",
    "discovery-cacert": "ca",
}
HTTPS = "listen-client-urls: https://127.0.0.1:1\n"
SECURE = f"""{HTTPS}{CLIENT}:
  cert-file: cert
  key-file: key
  trusted-ca-file: ca
  client-cert-auth: true
  allowed-cn: [a, b]
"""
PAIR = "--cert-file=cert --key-file=key"
PEER_PAIR = "--peer-cert-file=cert --peer-key-file=key"


def typos(word):
    """Yield the word with each letter dropped, doubled, and swapped with the next."""
    for at in (at for at, letter in enumerate(word) if letter.isalpha()):
        yield word[:at] + word[at + 1 :]
        yield word[: at + 1] + word[at:]
        if word[at + 1 : at + 2].strip(f"-{word[at]}"):
            yield word[:at] + word[at + 1] + word[at] + word[at + 2 :]


def other_cases(word):
    return word.replace("-", "_"), re.sub("-(.)", lambda m: m[1].upper(), word)


def variable(name):
    return f"ETCD_{name.upper().replace('-', '_')}"


def from_flags(text, environ=None):
    return load_config(parse_flags(text.split()), environ or {})


@pytest.mark.slow
@pytest.mark.parametrize(("section", "key"), KEYS)
def test_misspelled_keys(tmp_path, section, key):
    """A typo in a key or its section is unsafe, unless the key asks for nothing."""
    places = [(section, typo) for typo in (*typos(key), *other_cases(key))]
    places += [(typo, key) for typo in (section[1:], *other_cases(section))]
    for place in places:
        assert load(tmp_path, "{}:\n  {}: {}".format(*place, ASKING[key])).unsafe, place
    for nothing in ("", "''", "[]"):
        assert not load(tmp_path, f"name: a\n{section}:\n  {key}x: {nothing}").unsafe


@pytest.mark.slow
@pytest.mark.parametrize(("name", "text"), PROTECTIONS.items())
def test_misspelled_variables(name, text):
    """The refusal gives the right spelling, and an empty variable is unset."""
    spellings = [variable(typo) for typo in typos(name)]
    for spelling in spellings:
        assert from_flags("", {spelling: text}).unsafe, spelling
        assert from_flags("", {spelling: ""}).warnings == []
    (refusal,) = from_flags("", {spellings[0]: text}).unsafe
    assert f"rename it to {variable(name)}" in refusal


@pytest.mark.parametrize(
    "spelling",
    [
        "ETCD_CA_FILE",
        "ETCD_PEER_CA_FILE",
        "ETCD_CLIENT_TRUSTED_CA_FILE",
        "ETCD_CLIENT_TRANSPORT_SECURITY_TRUSTED_CA_FILE",
        "ECTD_TRUSTED_CA_FILE",
        "etcd_trusted_ca_file",
        "REVSTOR_TRUSTED_CA_FILE",
        "REVSTORE_ARCHIVE_KEYFILE",
        "ETCD_CONFIGFILE",
        "ETCD_CONFIG",
    ],
)
def test_other_names_for_variables(spelling):
    """They are unsafe too, and their value is not shown, as it may be a secret."""
    (refusal,) = from_flags("", {spelling: __file__}).unsafe
    assert __file__ not in refusal


@pytest.mark.parametrize("side", ["", "PEER_"])
def test_ca_is_not_taken_for_the_certificate(side):
    """The server has a certificate, so that reading would let it admit every client."""
    urls = "--listen-client-urls=https://[::1]:1 --listen-peer-urls=https://[::1]:2"
    environ = {f"ETCD_{side}CA_CERT_FILE": "ca"}
    (refusal,) = from_flags(f"{PAIR} {PEER_PAIR} {urls}", environ).unsafe
    assert f"rename it to ETCD_{side}TRUSTED_CA_FILE" in refusal


def test_variables_of_other_programs():
    """Clients, scripts, images and Kubernetes' service links set these."""
    names = "ETCDCTL_CERT_FILE ETCDCTL_CACERT SSL_CERT_FILE ETCD_CERT_DIR ETCD_CACERT"
    names += " ETCD_CONF_FILE ETCD_UNSUPPORTED_ARCH ETCD_ENDPOINTS ETCD_LOG_FILE"
    names += " RESTORE_KEY_FILE STORE_KEY_FILE KEYSTORE_KEY_FILE REVSTORECTL_CERT_FILE"
    environ = dict.fromkeys(names.split(), "/missing")
    for service in ("ETCD", "ETCD_CLIENT", "ETCD_PEER", "ETCD_TLS", "REVSTORE_PEERS"):
        for suffix in ("PORT", "SERVICE_HOST", "SERVICE_PORT_CLIENT", "PORT_2379_TCP"):
            environ[f"{service}_{suffix}"] = "tcp://10.0.0.1:2379"
    assert from_flags("", environ).unsafe == []


@pytest.mark.parametrize(
    "text",
    [
        f"{CLIENT}:\nallowed-cn: [a]",
        f"{CLIENT}:\n  require-certificates: yes",
        f"{CLIENT}:\n  client-cert: true",
        f"{CLIENT}:\n  {PEER}:\n    client-cert-auth: true",
        f"{CLIENT}.client-cert-auth: true",
        f"etcd:\n  config:\n    {CLIENT}: {{client-cert-auth: true}}",
        "etcd:\n- tls: {clientCertAuth: true}",
        "socket-options: {client-cert-auth: true}",
        "shared: &tls {trusted-ca-file: ca}\ntls: *tls",
        f"client-cert-auth: true\n{SAMPLE}",
        f"{CLIENT}: {{client-cert-auth: true}}\n{SAMPLE}",
        f"{CLIENT}: {{client-cert-auth: true, client-cert-auth: false}}",
        f"{CLIENT}: {{Client-Cert-Auth: true, client-cert-auth: false}}",
        f"{CLIENT}: {{client-cert-auth: true, <<: {{client-cert-auth: false}}}}",
        f"name: a\n---\n{CLIENT}: {{client-cert-auth: true}}",
        f"{SECURE}  tls-min-version: TLS1.3",
        f"{SECURE}peer_transport_security: {{trusted-ca-file: ca}}",
    ],
)
def test_misplaced_and_overridden_keys(tmp_path, text):
    """The refusal names the line."""
    (refusal,) = load(tmp_path, text).unsafe
    assert re.match(r".*yml:\d+: ", refusal)


@pytest.mark.parametrize(
    "text",
    [
        SAMPLE,
        "colour: blue\nextras: {a: [b, {c: d}]}",
        f"{CLIENT}: {{client_cert_auth: false, unheard-of: no, log-level: debug}}",
        f"{SECURE}  trusted_ca_file: ca",
        f"{CLIENT}: {{client-cert-auth: false}}\n{SECURE}",
        f"{SECURE}---\n{SECURE}",
        f"all: {{tls: &tls {{cert-file: c, key-file: k, trusted-ca-file: ca}}}}\n"
        f"listen-peer-urls: https://127.0.0.1:2\n{PEER}: *tls",
    ],
)
def test_harmless_keys(tmp_path, text):
    """They ask for no protection, or for one that the server has."""
    assert load(tmp_path, text).unsafe == []


@pytest.mark.parametrize(("name", "text"), PROTECTIONS.items())
def test_protection_outside_the_file_or_its_table(tmp_path, name, text):
    """etcd's file switches flags and variables off; a TOML table ends at the next."""
    assert load(tmp_path, SAMPLE, f"--{name}={text}").unsafe
    assert load(tmp_path, SAMPLE, environ={variable(name): text}).unsafe
    path = tmp_path / "server.toml"
    path.write_text(f"[server]\n[backend.rocksdb]\n{name} = '{text}'\n")
    (refusal,) = load_config({}, {}, path).unsafe
    assert "move it under [server]" in refusal


@pytest.mark.parametrize(
    ("flag", "is_unsafe"),
    [
        ("--client-cert-auth", False),
        ("--client-cert-auth=false", False),
        ("--trusted-ca-file=./ca", False),
        ("--trusted-ca-file=other", True),
        ("--cert-file=other", False),
        ("--client-cert-allowed-cn=b,a,c", False),
        ("--client-cert-allowed-cn=a", True),
        ("--tls-min-version=TLS1.2", False),
        ("--tls-min-version=TLS1.3", True),
        ("--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA", True),
        ("--listen-client-urls=http://127.0.0.1:9", False),
        ("--listen-peer-urls=https://127.0.0.1:9", True),
        ("--host-whitelist=*", False),
        ("--cors=https://app.example", False),
        ("--name=other", False),
    ],
)
def test_flag_beside_a_secure_file(tmp_path, flag, is_unsafe):
    """It is harmless if the file is at least as strict."""
    assert bool(load(tmp_path, SECURE, flag).unsafe) == is_unsafe


@pytest.mark.slow
def test_ignored_data_dir(tmp_path):
    """No empty store takes the place of the one that an ignored setting names."""
    data = tmp_path / "data"
    file = f"data-dir: {tmp_path / 'empty'}\n"
    assert not load(tmp_path, file, f"--data-dir={data}").unsafe
    with start_server("lmdb", data):
        assert load(tmp_path, file, f"--data-dir={data}").unsafe
        assert load(tmp_path, f"{file}data_dir: {data}").unsafe


@pytest.mark.parametrize(
    "flags",
    [
        PAIR,
        PEER_PAIR,
        "--auto-tls",
        "--peer-auto-tls",
        "--trusted-ca-file=ca",
        "--peer-trusted-ca-file=ca",
        f"{PAIR} --trusted-ca-file=ca --client-cert-allowed-cn=a",
        f"{PAIR} --trusted-ca-file=ca --client-cert-allowed-hostname=a",
        f"{PAIR} --trusted-ca-file=ca --client-crl-file=crl",
        f"{PEER_PAIR} --peer-trusted-ca-file=ca --peer-cert-allowed-cn=a",
        f"{PEER_PAIR} --peer-trusted-ca-file=ca --peer-crl-file=crl",
        f"{PAIR} --trusted-ca-file=ca --listen-client-urls=tcp://127.0.0.1:1",
        f"{PAIR} --trusted-ca-file=ca --listen-metrics-urls=https://127.0.0.1:1",
        f"{PAIR} --trusted-ca-file=ca --listen-client-urls=https://127.0.0.1:1 "
        "--listen-client-http-urls=http://127.0.0.1:2",
        "--discovery-token=a --discovery-endpoints=http://127.0.0.1:1 "
        "--discovery-cacert=ca",
        f"{PAIR} --trusted-ca-file=ca --listen-client-urls=unix:/run/a",
        f"{PAIR} --listen-client-urls=unix:/run/a,http://127.0.0.1:1",
        f"{PAIR} --listen-client-urls=unix:/run/a "
        "--listen-client-http-urls=http://127.0.0.1:1",
    ],
)
def test_tls_settings_without_tls(flags):
    """A listener that has only plain URLs would admit everyone."""
    (refusal,) = from_flags(flags).unsafe
    assert "protects nothing" in refusal


@pytest.mark.parametrize(
    ("flags", "advice", "addition"),
    [
        (
            f"{PEER_PAIR} --peer-trusted-ca-file=ca",
            "add an https URL",
            "--listen-peer-urls=http://localhost:2380,https://localhost:2381",
        ),
        (
            f"{PAIR} --trusted-ca-file=ca --listen-client-urls=https://127.0.0.1:1 "
            "--listen-client-http-urls=http://127.0.0.1:2",
            "enable-grpc-gateway=false",
            "--enable-grpc-gateway=false",
        ),
    ],
)
def test_way_out_for_a_member_in_use(flags, advice, addition):
    """One choice keeps both the TLS settings and the URL that others call."""
    (refusal,) = from_flags(flags).unsafe
    assert advice in refusal
    assert from_flags(f"{flags} {addition}").unsafe == []


@pytest.mark.parametrize(
    "flags",
    [
        f"{PAIR} --listen-client-urls=http://127.0.0.1:1,https://127.0.0.1:2",
        f"{PEER_PAIR} --peer-trusted-ca-file=ca "
        "--listen-peer-urls=http://127.0.0.1:1,https://127.0.0.1:2",
        f"{PAIR} --listen-metrics-urls=https://127.0.0.1:1",
        f"{PAIR} --trusted-ca-file=ca --listen-client-urls=https://127.0.0.1:1 "
        "--listen-metrics-urls=http://127.0.0.1:2",
        f"{PAIR} --trusted-ca-file=ca --listen-client-urls=unix:///run/a "
        "--listen-client-http-urls=https://127.0.0.1:1",
        f"{PAIR} --listen-client-urls=unix:/run/a",
        f"{PEER_PAIR} --peer-trusted-ca-file=ca --consensus=solo",
        f"{PEER_PAIR} --peer-trusted-ca-file=ca "
        "--initial-cluster=default=http://localhost:2380,b=https://127.0.0.1:1",
    ],
)
def test_partial_tls_that_has_a_purpose(flags):
    """A cluster is being secured, only metrics differ, or the settings are for dialing."""
    assert from_flags(flags).unsafe == []


@pytest.mark.parametrize(
    "flags", ["--name --client-cert-auth", "--trusted-ca-file=ca --trusted-ca-file="]
)
def test_empty_shell_variable(flags):
    """It neither swallows a security flag nor lifts one."""
    with pytest.raises(UsageError, match="value"):
        from_flags(flags)


@pytest.mark.parametrize("command", ["serve", "config show"])
def test_commands_refuse(tmp_path, capsys, command):
    """They fail before the data directory exists."""
    flags = f"--data-dir={tmp_path / 'data'}", "--trusted-ca-file=ca"
    assert main([*command.split(), *flags]) == 1
    assert "change http://localhost:2379 to https" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "value", "others"),
    [
        ("archive", "file:///backups", {}),
        ("archive-retention", "90d", {"archive": "file:///backups"}),
        ("restore-from", "backup.db", {}),
        ("restore-to-time", "1h ago", {"restore-from": "file:///backups"}),
        ("restore-to-revision", "41", {"restore-from": "file:///backups"}),
        ("restore-timeline", "abc", {"restore-from": "file:///backups"}),
    ],
)
def test_misspelled_backup_settings(tmp_path, name, value, others):
    """A typo would make no backups, delete them early, or start with other data."""
    others = others | {"data-dir": tmp_path / "data"}
    flags = " ".join(f"--{key}={text}" for key, text in others.items())
    lines = "".join(f"{key}: {text}\n" for key, text in others.items())
    for typo in typos(name):
        assert from_flags(flags, {variable(typo): value}).unsafe, typo
        assert load(tmp_path, f"{lines}{typo}: {value}").unsafe, typo


def test_variables_of_backup_tools(tmp_path):
    """A script's variables and Kubernetes' service links stop no server."""
    environ = {
        "ETCD_ARCHIVE_DIR": "/backups",
        "ETCD_ARCHIVE_RETENTION_DAYS": "7",
        "ETCD_RESTORE_TIME": "60",
        "ETCD_RESTORE_FILE": "backup.db",
    }
    for service in ("REVSTORE_ARCHIVE", "ETCD_RESTORE"):
        environ[f"{service}_PORT"] = "tcp://127.0.0.1:9"
        environ[f"{service}_SERVICE_HOST"] = "127.0.0.1"
    assert not from_flags(f"--data-dir={tmp_path}", environ).unsafe
