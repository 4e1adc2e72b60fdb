"""Flags map to member, listener and TLS settings; insecure settings log warnings."""

from __future__ import annotations

from pathlib import Path

import pytest

from revstore.errors import ConfigError
from revstore.interfaces.transport import TransportCapabilities
from revstore.plugin.manager import PluginManager
from revstore_member.server.client_sockets import groups_calls, make_listeners
from revstore_member.server.config.load import LoadedConfig, load_config
from revstore_member.server.config.parser import parse_flags
from revstore_member.server.member_settings import member_settings
from revstore_member.server.security_warnings import security_warnings
from revstore_member.server.server import peer_settings
from revstore_member.server.tls_settings import client_tls, peer_tls

TLS = ["--peer-cert-file=c", "--peer-key-file=k"]
SECURE = "--listen-peer-urls=https://127.0.0.1:1"
PLAIN = "--listen-peer-urls=https://127.0.0.1:1,http://127.0.0.1:2"


def load(*flags: str) -> LoadedConfig:
    return load_config(parse_flags(list(flags)), {})


def test_feature_gates() -> None:
    """etcd's feature gates enable the corresponding features."""
    gates = (
        "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true,AllBeta=true"
    )
    loaded = load(gates, "--corrupt-check-time=1m", "--compact-hash-check-time=30s")
    member = member_settings(loaded)
    assert member.initial_corrupt_check
    assert (member.corrupt_check_s, member.compact_hash_check_s) == (60.0, 30.0)
    assert not member.lease_checkpoints
    assert loaded.warnings == []
    member = member_settings(load())
    assert (member.corrupt_check_s, member.compact_hash_check_s) == (0.0, 0.0)
    assert member_settings(load("--feature-gates=AllAlpha=true")).lease_checkpoints


@pytest.mark.parametrize(
    ("transport", "urls", "grouped"),
    [
        ("grpc", "http://127.0.0.1:2379", True),
        ("grpc", "http://127.0.0.1:2379,tcp://127.0.0.1:2381", True),
        ("tcp", "tcp://127.0.0.1:2379", True),
        ("grpcio", "http://127.0.0.1:2379", False),
        ("grpcio", "http://127.0.0.1:2379,tcp://127.0.0.1:2381", False),
    ],
)
def test_grouped_calls(transport: str, urls: str, grouped: bool) -> None:
    """The loop may sync the log only if every transport groups concurrent calls."""
    flags = [f"--transport={transport}", f"--listen-client-urls={urls}"]
    loaded = load(*flags, "--advertise-client-urls=http://127.0.0.1:2379")
    assert groups_calls(make_listeners(loaded, PluginManager())) is grouped


def test_rejects_transport_without_tls(monkeypatch: pytest.MonkeyPatch) -> None:
    """Certificates cannot be used with a transport that lacks TLS."""
    plugins = PluginManager()
    kind = type(plugins.make_transport("grpc", {}))
    monkeypatch.setattr(kind, "capabilities", TransportCapabilities(clients=True))
    flags = ["--cert-file=server.crt", "--key-file=server.key"]
    with pytest.raises(ConfigError, match="has no TLS"):
        make_listeners(load(*flags), plugins)


@pytest.mark.parametrize(
    ("flags", "auth", "warning"),
    [
        ([], True, "has a URL without TLS"),
        ([], False, ""),
        (["--consensus=solo"], True, ""),
        ([*TLS, SECURE], True, "peers are not authenticated"),
        (["--peer-auto-tls", SECURE], True, "peers are not authenticated"),
        ([*TLS, SECURE, "--peer-trusted-ca-file=a"], True, ""),
        ([*TLS, PLAIN, "--peer-trusted-ca-file=a"], True, "has a URL without TLS"),
    ],
)
def test_peer_port(tmp_path: Path, flags: list[str], auth: bool, warning: str) -> None:
    """With auth enabled, an unprotected peer port causes a warning."""
    pytest.importorskip("cryptography", reason="needed for peer-auto-tls")
    loaded = load(f"--data-dir={tmp_path}", *flags)
    tmp_path.chmod(0o700)
    peers = peer_settings(loaded.config, PluginManager(), {})
    warnings = list(security_warnings(loaded.config, peers, auth))
    assert len(warnings) == bool(warning)
    assert warning in "".join(warnings)


def test_directory_permissions(tmp_path: Path) -> None:
    """A data directory that other users can access causes a warning."""
    log = tmp_path / "log"
    log.mkdir(0o700)
    config = load(f"--data-dir={tmp_path}", f"--wal-dir={log}").config
    tmp_path.chmod(0o755)
    (warning,) = security_warnings(config, None, auth_enabled=False)
    assert "drwxr-xr-x" in warning
    assert f"chmod 700 {tmp_path}" in warning


def test_auto_tls(tmp_path: Path) -> None:
    """The generated certificate is private, reused, and recreated if missing."""
    pytest.importorskip("cryptography", reason="needed for auto-tls")
    flags = [f"--data-dir={tmp_path}/data", "--auto-tls", "--peer-auto-tls"]
    flags += ["--listen-client-urls=https://127.0.0.1:1,https://localhost:2"]
    config = load(*flags).config
    tls, peers = client_tls(config), peer_tls(config)
    assert tls is not None
    assert peers is not None
    assert peers.self_signed
    assert peers.cert_file != tls.cert_file
    certificate = Path(tls.cert_file).read_bytes()
    assert client_tls(config) == tls
    assert Path(tls.cert_file).read_bytes() == certificate
    for path in (Path(tls.key_file), Path(tls.key_file).parent, tmp_path / "data"):
        assert path.stat().st_mode & 0o077 == 0
    Path(tls.cert_file).unlink()
    assert client_tls(config) == tls
    assert Path(tls.cert_file).exists()


def test_certificate_overrides_auto_tls() -> None:
    """``auto-tls`` is ignored, with a warning, if a certificate is configured."""
    flags = ["--auto-tls", "--cert-file=c", "--key-file=k"]
    flags += ["--listen-client-urls=https://127.0.0.1:1"]
    loaded = load(*flags)
    tls = client_tls(loaded.config)
    assert tls is not None
    assert tls.cert_file == str(Path("c").absolute())
    assert loaded.warnings == [
        "flag --auto-tls: auto-tls has no effect when cert-file is set"
    ]
