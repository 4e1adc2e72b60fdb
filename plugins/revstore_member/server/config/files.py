"""Configuration files: revstore's TOML format and etcd's YAML (or JSON) format."""

from __future__ import annotations

import re
from pathlib import Path

from revstore.common.file_kinds import EXPORT_KIND, file_kind, wrong_kind
from revstore.common.suggest import did_you_mean
from revstore.common.text_files import is_yaml, parse_toml, read_text
from revstore.errors import ConfigError
from revstore.plugin.kinds import ALL_KINDS
from revstore.plugin.options import PluginOption
from revstore_member.server.config.builder import (
    ConfigBuilder,
    no_settings,
)
from revstore_member.server.config.formats import convert_toml
from revstore_member.server.config.limits import FileSize


def read_file(path: Path, config: ConfigBuilder) -> None:
    """Add a file in either format, chosen by its extension or else its first line.

    Raises:
        ConfigError: the file cannot be read or parsed.
    """
    text = read_text(path, comments=True)
    if file_kind(path) == EXPORT_KIND:  # One record would pass as YAML.
        raise ConfigError(wrong_kind(path, "a configuration file"))
    if is_yaml(path, text):
        _add_yaml(text, path, config)
    else:
        _add_toml(text, path, config)


def read_yaml(path: Path, config: ConfigBuilder) -> None:
    """Add an etcd file to ``config``. Raises ConfigError if it cannot be parsed."""
    _add_yaml(read_text(path, comments=True), path, config)


def _add_yaml(text: str, path: Path, config: ConfigBuilder) -> None:
    from revstore_member.server.config.etcd_file import (
        add_yaml,  # PyYAML is slow to import.
    )

    add_yaml(text, str(path), config)


def _add_toml(text: str, path: Path, config: ConfigBuilder) -> None:
    document = parse_toml(text, str(path))
    FileSize(str(path)).add_parsed(document)
    if not _has_values(document):
        raise no_settings(str(path))
    lines = _toml_line_numbers(text)

    def origin(table: str, key: str) -> str:
        line = lines.get((table, key)) or lines.get((table, ""))
        return f"{path}:{line}" if line else str(path)

    def reject(table: str, key: str, reason: str) -> None:
        config.problems.append(f"{origin(table, key)}: {key} {reason}")

    for table, content in document.items():
        if not isinstance(content, dict):
            reject("", table, "is outside a table; put it under [server]")
        elif table.lower() == "server":
            spellings: dict[str, str] = {}
            for key, value in content.items():
                name = key.lower().replace("_", "-")
                if spellings.setdefault(name, key) == key:
                    config.add(name, value, origin(table, key), convert_toml)
                else:
                    reject(table, key, f"and {spellings[name]} are the same setting")
        elif table.lower() in ALL_KINDS:
            for plugin, options in content.items():
                if not isinstance(options, dict):
                    reject(table, plugin, f"must be in a plugin table: [{table}.NAME]")
                    continue
                for key, value in options.items():
                    line = origin(f"{table}.{plugin}", key)
                    config.options.append(PluginOption(table, plugin, key, value, line))
        else:
            tables = ", ".join(f"[{kind}.NAME]" for kind in ALL_KINDS)
            hint = did_you_mean(table, ["server", *ALL_KINDS])
            reject(table, table, f"is not a known table{hint} ([server], {tables})")


def _has_values(table: object) -> bool:
    return not isinstance(table, dict) or any(map(_has_values, table.values()))


def _toml_line_numbers(text: str) -> dict[tuple[str, str], int]:
    """Return line numbers by (table, key), for keys that start a line."""
    lines: dict[tuple[str, str], int] = {}
    table = ""
    for number, line in enumerate(text.split("\n"), start=1):
        if match := re.match(r"\s*\[([^\[\]]+)\]\s*(#.*)?$", line):
            table = match[1].replace(" ", "").replace('"', "")
            lines.setdefault((table, ""), number)
        elif match := re.match(r"\s*([A-Za-z0-9_.\"'-]+)\s*=", line):
            lines.setdefault((table, match[1].strip("\"'")), number)
    return lines
