"""Loading etcd's YAML configuration file."""

from __future__ import annotations

from pathlib import Path

import pytest

from revstore.errors import ConfigError
from revstore_member.server.config.load import load_config
from tests.plugins.member.config.yaml_file import SAMPLE, load


def test_etcd_sample_file(tmp_path: Path) -> None:
    """All values are applied; obsolete and ignored keys warn with a line number."""
    loaded = load(tmp_path, SAMPLE)
    config = loaded.config
    assert (config.name, config.log_level) == ("m1", "debug")
    assert len(config.listen_client_urls) == len(config.cipher_suites) == 2
    assert config.auto_compaction_retention == 3600
    assert (config.tls_max_version, config.strict_reconfig_check) == ("TLS1.3", False)
    assert loaded.origins["name"] == f"{tmp_path}/etcd.conf.yml:1"
    warnings = [
        line.partition("yml:")[2].partition(" has no")[0] for line in loaded.warnings
    ]
    assert warnings[:2] == ["14: discovery-fallback", "18: enable-pprof"]
    assert "19: ignoring unknown setting proxy (etcd 3.6 removed" in warnings[2]
    assert len(warnings) == 4


def test_sections_durations_and_gates(tmp_path: Path) -> None:
    """TLS settings are read from sections; durations are nanoseconds or strings."""
    config = load(
        tmp_path,
        """
client-transport-security:
  trusted-ca-file: ca
  cert-file: c
  key-file: k
  allowed-cn: [a, b]
peer-transport-security:
  cert-file: pc
  key-file: pk
  trusted-ca-file: pca
  allowed-hostname: [x.example]
  skip-client-san-verification: true
listen-client-urls: https://127.0.0.1:2379
listen-peer-urls: https://127.0.0.1:2380
grpc-keepalive-interval: 600000000000
grpc-keepalive-timeout: 7s
feature-gates: InitialCorruptCheck=true
""",
    ).config
    assert Path(config.trusted_ca_file).name == "ca"
    assert config.client_cert_allowed_cn == ("a", "b")
    assert config.peer_cert_allowed_hostname == ("x.example",)
    assert config.peer_skip_client_san_verification
    assert (config.grpc_keepalive_interval, config.grpc_keepalive_timeout) == (600, 7)
    assert config.feature_gates == {"InitialCorruptCheck": True}


def test_file_overrides_etcd_flags(tmp_path: Path) -> None:
    """As in etcd, a file disables etcd's flags and variables, but not revstore's."""
    environ = {"ETCD_NAME": "e", "REVSTORE_BACKEND": "memory", "PATH": "/bin"}
    loaded = load(tmp_path, "name: f\n", "--max-txn-ops=5", environ=environ)
    assert (loaded.config.name, loaded.config.max_txn_ops) == ("f", 128)
    assert loaded.config.backend == "memory"
    assert loaded.warnings == [
        "ignored because config-file is set: --max-txn-ops, ETCD_NAME"
    ]


def test_file_from_environment(tmp_path: Path) -> None:
    """ETCD_CONFIG_FILE is equivalent to the flag."""
    file = tmp_path / "x"
    file.write_text('{"name": "j"}')
    assert load_config({}, {"ETCD_CONFIG_FILE": str(file)}).config.name == "j"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("name: [", r"is not valid YAML: (.|\n)*line 1"),
        ("just text", "contains no settings"),
        ("max-txn-ops: many", "yml:1: max-txn-ops: 'many' is not an integer"),
        (
            "discovery-config: {token: x}",
            "discovery-token and discovery-endpoints must be set together",
        ),
    ],
)
def test_invalid_files(tmp_path: Path, text: str, message: str) -> None:
    """Errors include the line number."""
    with pytest.raises(ConfigError, match=message):
        load(tmp_path, text)


def test_format_is_detected_by_extension(tmp_path: Path) -> None:
    """``revstore config check etcd.yaml`` parses the file in etcd's format."""
    file = tmp_path / "etcd.yaml"
    file.write_text("name: x\nnam: y\n")
    loaded = load_config({}, {}, file)
    assert loaded.config.name == "x"
    assert loaded.warnings == [
        f"{file}:2: ignoring unknown setting nam; did you mean name?"
    ]
