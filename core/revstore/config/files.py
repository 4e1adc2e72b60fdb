"""Configuration files: revstore's TOML format and etcd's YAML (or JSON) format."""

from __future__ import annotations

import importlib
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from revstore.common.extras import install_hint
from revstore.common.suggest import did_you_mean
from revstore.config import unsupported
from revstore.config.builder import ConfigBuilder, PluginOption
from revstore.config.flags import SETTINGS
from revstore.config.formats import Format, convert_toml
from revstore.config.parser import KNOWN_FLAGS
from revstore.errors import ConfigError
from revstore.plugin.kinds import KINDS

_TLS_KEYS = (
    "cert-file",
    "key-file",
    "client-cert-file",
    "client-key-file",
    "client-cert-auth",
    "trusted-ca-file",
    "auto-tls",
)
YAML_SECTIONS: dict[str, dict[str, str]] = {
    "client-transport-security": {
        **{key: key for key in _TLS_KEYS},
        "allowed-cn": "client-cert-allowed-cn",
        "allowed-hostname": "client-cert-allowed-hostname",
        "crl-file": "client-crl-file",
    },
    "peer-transport-security": {
        **{key: f"peer-{key}" for key in (*_TLS_KEYS, "crl-file")},
        "allowed-cn": "peer-cert-allowed-cn",
        "allowed-hostname": "peer-cert-allowed-hostname",
        "skip-client-san-verification": "peer-skip-client-san-verification",
    },
    "socket-options": {key: f"socket-{key}" for key in ("reuse-port", "reuse-address")},
    "discovery-config": {key: f"discovery-{key}" for key in ("endpoints", "token")},
}
"""Flag names by section and key. Top-level keys are already flag names."""


def read_toml(path: Path, config: ConfigBuilder) -> None:
    """Add a TOML file to ``config``. Raises ConfigError if it cannot be parsed."""
    try:
        text = _read(path).decode("utf-8")
        document = tomllib.loads(text)
    except UnicodeDecodeError as exc:
        raise ConfigError(f"{path} is not UTF-8: {exc}") from exc
    except tomllib.TOMLDecodeError as exc:
        hint = "use --config-file for an etcd configuration file"
        raise ConfigError(f"{path} is not valid TOML: {exc}; {hint}") from exc
    lines = _toml_line_numbers(text)

    def origin(table: str, key: str) -> str:
        line = lines.get((table, key)) or lines.get((table, ""))
        return f"{path}:{line}" if line else str(path)

    def reject(table: str, key: str, reason: str) -> None:
        config.problems.append(f"{origin(table, key)}: {key} {reason}")

    for table, content in document.items():
        if not isinstance(content, dict):
            reject("", table, "is outside a table; put it under [server]")
        elif table == "server":
            spellings: dict[str, str] = {}
            for key, value in content.items():
                name = key.replace("_", "-")
                if spellings.setdefault(name, key) == key:
                    config.add(name, value, origin(table, key), convert_toml)
                else:
                    reject(table, key, f"and {spellings[name]} are the same setting")
        elif table in KINDS:
            for plugin, options in content.items():
                if not isinstance(options, dict):
                    reject(table, plugin, f"must be in a plugin table: [{table}.NAME]")
                    continue
                for key, value in options.items():
                    line = origin(f"{table}.{plugin}", key)
                    config.options.append(PluginOption(table, plugin, key, value, line))
        else:
            tables = ", ".join(f"[{kind}.NAME]" for kind in KINDS)
            hint = did_you_mean(table, ["server", *KINDS])
            reject(table, table, f"is not a known table{hint} ([server], {tables})")


def _toml_line_numbers(text: str) -> dict[tuple[str, str], int]:
    """Return line numbers by (table, key), for keys that start a line."""
    lines: dict[tuple[str, str], int] = {}
    table = ""
    for number, line in enumerate(text.splitlines(), start=1):
        if match := re.match(r"\s*\[([^\[\]]+)\]\s*(#.*)?$", line):
            table = match[1].replace(" ", "").replace('"', "")
            lines.setdefault((table, ""), number)
        elif match := re.match(r"\s*([A-Za-z0-9_.\"'-]+)\s*=", line):
            lines.setdefault((table, match[1].strip("\"'")), number)
    return lines


def read_yaml(path: Path, config: ConfigBuilder) -> None:
    """Add an etcd file to ``config``. Raises ConfigError if it cannot be parsed."""
    try:
        yaml: Any = importlib.import_module("yaml")
    except ImportError as exc:
        hint = f"run: {install_hint('yaml')}"
        raise ConfigError(f"{path}: reading YAML requires PyYAML; {hint}") from exc
    try:
        loader = yaml.SafeLoader(_read(path))
        root = loader.get_single_node()
    except yaml.YAMLError as exc:
        raise ConfigError(f"{path} is not valid YAML: {exc}") from exc
    if root is None or root.id != "mapping":
        raise ConfigError(f"{path} contains no settings; expected NAME: VALUE")
    for name, key, node in _yaml_items(root):
        value = loader.construct_object(node, deep=True)
        origin = f"{path}:{key.start_mark.line + 1}"
        if value is None or value == []:
            continue
        if name in KNOWN_FLAGS and name not in unsupported.REMOVED:
            config.add(name, _flag_text(name, value), origin)
        else:
            config.warn_unknown(name, origin)  # Old files often list removed flags.


def _yaml_items(root: Any) -> Iterator[tuple[str, Any, Any]]:
    """Yield (flag name, key node, value node), flattening the sections."""
    for key, node in root.value:
        section = YAML_SECTIONS.get(str(key.value))
        if section is None:
            yield str(key.value), key, node
        elif node.id == "mapping":
            for inner, value in node.value:
                name = section.get(str(inner.value), f"{key.value}.{inner.value}")
                yield name, inner, value


def _flag_text(name: str, value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, list):
        return ",".join(map(str, value))
    if isinstance(value, dict):
        return ",".join(f"{key}={_flag_text(name, value[key])}" for key in value)
    setting = SETTINGS.get(unsupported.RENAMED.get(name, name))
    if isinstance(value, int) and setting and setting.format is Format.DURATION:
        return f"{value}ns"  # Nanoseconds are the only format etcd accepts here.
    return str(value)


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as exc:
        raise ConfigError(f"{path} cannot be read: {exc.strerror or exc}") from exc
