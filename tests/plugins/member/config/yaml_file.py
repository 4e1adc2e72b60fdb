"""Loads a configuration from the text of a YAML file."""

from __future__ import annotations

from pathlib import Path

from revstore_member.server.config.load import LoadedConfig, load_config
from revstore_member.server.config.parser import parse_flags

SAMPLE = """\
name: 'm1'
data-dir: /var/lib/m1
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
quota-backend-bytes: 0
listen-peer-urls: http://10.0.0.1:2380
listen-client-urls: http://10.0.0.1:2379,http://127.0.0.1:2379
max-wals: 5
cors:
initial-advertise-peer-urls: http://10.0.0.1:2380
advertise-client-urls: http://10.0.0.1:2379
discovery:
discovery-fallback: 'proxy'
initial-cluster:
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-pprof: true
proxy: 'off'
proxy-failure-wait: 5000
client-transport-security:
  cert-file:
  client-cert-auth: false
  auto-tls: false
peer-transport-security:
  key-file:
  auto-tls: false
self-signed-cert-validity: 1
log-level: debug
logger: zap
log-outputs: [stderr]
auto-compaction-mode: periodic
auto-compaction-retention: "1"
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-min-version: 'TLS1.2'
tls-max-version: 'TLS1.3'
"""
"""Modeled on etcd's sample file, including obsolete keys."""


def load(
    path: Path, text: str, *flags: str, environ: dict[str, str] | None = None
) -> LoadedConfig:
    """Load a configuration from an etcd YAML file."""
    file = path / "etcd.conf.yml"
    file.write_text(text, encoding="utf-8")
    return load_config(parse_flags([f"--config-file={file}", *flags]), environ or {})
