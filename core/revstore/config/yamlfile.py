"""Reader of etcd's configuration files (YAML or JSON).

Invariants:

1. Keys are flag names. Certificates have two separate sections.
2. Durations can be numbers of nanoseconds, the only format that etcd accepts here.
3. Unknown keys are ignored with a warning, because files may contain removed flags.
"""

from __future__ import annotations

import importlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from revstore.config import foreign
from revstore.config.forms import Form
from revstore.config.layers import Layers
from revstore.config.settings import SETTINGS, known_names, similar_name
from revstore.errors import ConfigError

SECTIONS: dict[str, dict[str, str]] = {
    "client-transport-security": {
        "cert-file": "cert-file",
        "key-file": "key-file",
        "client-cert-file": "client-cert-file",
        "client-key-file": "client-key-file",
        "client-cert-auth": "client-cert-auth",
        "trusted-ca-file": "trusted-ca-file",
        "auto-tls": "auto-tls",
        "allowed-cn": "client-cert-allowed-cn",
        "allowed-hostname": "client-cert-allowed-hostname",
        "crl-file": "client-crl-file",
    },
    "peer-transport-security": {
        "cert-file": "peer-cert-file",
        "key-file": "peer-key-file",
        "client-cert-file": "peer-client-cert-file",
        "client-key-file": "peer-client-key-file",
        "client-cert-auth": "peer-client-cert-auth",
        "trusted-ca-file": "peer-trusted-ca-file",
        "auto-tls": "peer-auto-tls",
        "allowed-cn": "peer-cert-allowed-cn",
        "allowed-hostname": "peer-cert-allowed-hostname",
        "skip-client-san-verification": "peer-skip-client-san-verification",
        "crl-file": "peer-crl-file",
    },
    "socket-options": {
        "reuse-port": "socket-reuse-port",
        "reuse-address": "socket-reuse-address",
    },
    "discovery-config": {
        "endpoints": "discovery-endpoints",
        "token": "discovery-token",
    },
}
"""Flag names by section and key."""


class YamlFile:
    """A parsed configuration file."""

    def __init__(self, path: Path) -> None:
        """Read the file.

        Raises:
            ConfigError: it cannot be read or is not a mapping; includes the line.
        """
        self.path = path
        self._loader, self._root = _read(path)

    def profile(self) -> str | None:
        """Profile in the file, or None."""
        items = self._items(self._root)
        return next(
            (str(node.value) for key, node, _ in items if key == "profile"), None
        )

    def pour(self, layers: Layers) -> None:
        """Add all values to the layers."""
        for key, node, line in self._items(self._root):
            section = SECTIONS.get(key)
            if section is None:
                self._take(layers, key, key, node, line)
                continue
            for inner, inner_node, inner_line in self._items(node):
                name = section.get(inner, "")
                self._take(layers, name, f"{key}.{inner}", inner_node, inner_line)

    def _items(self, node: Any) -> Iterator[tuple[str, Any, int]]:
        """Yield keys, values and lines of a mapping; nothing for other nodes."""
        if isinstance(node.value, list) and node.id == "mapping":
            for key, value in node.value:
                yield str(key.value), value, key.start_mark.line + 1

    def _take(
        self, layers: Layers, name: str, shown: str, node: Any, line: int
    ) -> None:
        value = self._loader.construct_object(node, deep=True)
        origin = f"{self.path}:{line}"
        if value is None or value == []:
            return
        if name not in known_names() or name in foreign.REMOVED:
            reason = foreign.REMOVED.get(name)
            hint = f" ({reason})" if reason else similar_name(shown)
            text = f"{origin}: there is no setting {shown}{hint}; it is ignored"
            layers.warnings.append(text)
            return
        layers.take_text(name, _text(name, value), origin)


def _text(name: str, value: Any) -> str:
    """Format a value as for a flag."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, list):
        return ",".join(map(str, value))
    if isinstance(value, dict):
        return ",".join(f"{key}={_text(name, item)}" for key, item in value.items())
    setting = SETTINGS.get(foreign.RENAMED.get(name, name))
    if isinstance(value, int) and setting and setting.form is Form.DURATION:
        return f"{value}ns"
    return str(value)


def _read(path: Path) -> tuple[Any, Any]:
    """Return a loader and the root node of a file."""
    try:
        yaml: Any = importlib.import_module("yaml")
    except ImportError as exc:
        raise ConfigError(
            f"{path}: a YAML file needs the package PyYAML; run: "
            "pip install 'revstore[yaml]'"
        ) from exc
    try:
        loader = yaml.SafeLoader(path.read_bytes())
        root = loader.get_single_node()
    except OSError as exc:
        reason = exc.strerror or str(exc)
        raise ConfigError(f"the file {path} cannot be read: {reason}") from exc
    except yaml.YAMLError as exc:
        raise ConfigError(f"the file {path} is not valid YAML: {exc}") from exc
    if root is None or root.id != "mapping":
        raise ConfigError(f"the file {path} contains no settings; write NAME: VALUE")
    return loader, root
