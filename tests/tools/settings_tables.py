"""Generates the tables of ``docs/reference/settings.md``."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby

from revstore.plugin.listeners import listener_plugins
from revstore_member.server.config import unsupported
from revstore_member.server.config.all_flags import all_settings
from revstore_member.server.config.formats import Format

_TYPES = {Format.RETENTION: "duration, hours or revisions"}
_COMMAND_FLAGS = {
    "config": "Read this TOML configuration file.",
    "config-file": "Read this YAML or JSON configuration file of etcd.",
    "set": "Set a [plugin option](plugin-options.md); can be repeated.",
    "debug": "Enable debug logging and print tracebacks.",
    "version": "Print version information and exit.",
    "help": "Print the flags and exit.",
}


def settings_tables() -> Iterator[str]:
    """Yield the headings and rows of all tables."""
    yield from _settings()
    yield from _listener_flags()
    yield _heading("Flags that are not settings", "flag", "meaning")
    for name, meaning in _COMMAND_FLAGS.items():
        yield _row(_flag(name), meaning)
    yield from _gates()
    yield from _ignored_flags()
    yield from _old_flags()


def _settings() -> Iterator[str]:
    for group, items in groupby(all_settings().items(), key=lambda item: item[1].group):
        yield _heading(group, "flag", "type", "default", "meaning")
        for name, setting in items:
            kind = _TYPES.get(setting.syntax, setting.syntax)
            default = _code(setting.default_text())
            # Markdown would take <name> for a tag, and hide it.
            meaning = setting.help_text().replace("<", "\\<")
            yield _row(_flag(name), kind, default, meaning)


def _listener_flags() -> Iterator[str]:
    for plugin in listener_plugins():
        yield _heading(plugin.name.capitalize(), "flag", "type", "meaning")
        for name, flag in plugin.flags.items():
            yield _row(_flag(name), flag.metavar.lower() or "boolean", flag.description)


def _gates() -> Iterator[str]:
    yield _heading("Feature gates", "feature", "effect")
    for name, reason in unsupported.GATES.items():
        yield _row(_code(name), f"no effect: {reason}" if reason else "supported")


def _ignored_flags() -> Iterator[str]:
    columns = ("flag", "ignored silently", "other values", "reason")
    yield _heading("Ignored etcd flags", *columns)
    for name, flag in unsupported.FLAGS.items():
        silent = ", ".join(map(_code, flag.silent))
        severity = "error" if flag.fatal else "warning"
        yield _row(_flag(name), silent, severity, flag.reason)


def _old_flags() -> Iterator[str]:
    yield _heading("Flags that etcd has renamed", "old name", "stands for")
    for old, new in unsupported.RENAMED.items():
        yield _row(_flag(old), _flag(new))
    for old, gate in unsupported.GATED.items():
        yield _row(_flag(old), _flag(f"feature-gates={gate}=true"))


def _heading(title: str, *columns: str) -> str:
    return f"\n## {title}\n\n{_row(*columns)}{'|---' * len(columns)}|\n"


def _flag(name: str) -> str:
    return _code(f"--{name}")


def _code(text: str) -> str:
    return f"`{text}`" if text else "empty"


def _row(*cells: str) -> str:
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |\n"
