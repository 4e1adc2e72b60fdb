"""Maps the keys of etcd's YAML (or JSON) configuration file to settings."""

from __future__ import annotations

import re

from revstore.common.text_files import lookalike_hint, paste_hint
from revstore.errors import ConfigError
from revstore.plugin.listeners import is_listener_flag
from revstore_member.server.config import unsupported
from revstore_member.server.config.all_flags import known_flags
from revstore_member.server.config.builder import (
    ConfigBuilder,
    IgnoredValue,
    no_settings,
)
from revstore_member.server.config.flags import COMMAND_FLAGS
from revstore_member.server.config.formats import (
    ALLOW_LIST_FORMATS,
    Format,
    format_value,
    parse_items,
)
from revstore_member.server.config.ignored import is_protection
from revstore_member.server.config.unknown_keys import (
    KeyPath,
    holds_anchor,
    security_values,
)
from revstore_member.server.config.yaml_tree import Entry, Node, parse_yaml

_TLS_KEYS = (
    "cert-file",
    "key-file",
    "client-cert-file",
    "client-key-file",
    "client-cert-auth",
    "trusted-ca-file",
    "auto-tls",
)
_TIMEOUTS = ("dial-timeout", "request-timeout", "keepalive-time", "keepalive-timeout")
_DISCOVERY_TLS_KEYS = (
    "cert",
    "key",
    "cacert",
    "insecure-transport",
    "insecure-skip-tls-verify",
)
_SECURITY_SECTIONS: dict[str, dict[str, str]] = {
    "client-transport-security": {
        **{key: key for key in _TLS_KEYS},
        "allowed-cn": "client-cert-allowed-cn",
        "allowed-hostname": "client-cert-allowed-hostname",
        "crl-file": "client-crl-file",
        "skip-client-san-verification": "metrics-skip-client-san-verification",
    },
    "peer-transport-security": {
        **{key: f"peer-{key}" for key in (*_TLS_KEYS, "crl-file")},
        "allowed-cn": "peer-cert-allowed-cn",
        "allowed-hostname": "peer-cert-allowed-hostname",
        "skip-client-san-verification": "peer-skip-client-san-verification",
    },
    "discovery-config.client.secure": {
        key: f"discovery-{key}" for key in _DISCOVERY_TLS_KEYS
    },
    "discovery-config.client.auth": {
        "username": "discovery-user",
        "password": "discovery-password",
    },
}
SECTIONS: dict[str, dict[str, str]] = {
    **_SECURITY_SECTIONS,
    "socket-options": {key: f"socket-{key}" for key in ("reuse-port", "reuse-address")},
    "discovery-config": {key: f"discovery-{key}" for key in ("endpoints", "token")},
    "discovery-config.client": {
        key: f"discovery-{key}" for key in ("endpoints", *_TIMEOUTS)
    },
}
"""Flag names by section and key. Top-level keys are already flag names."""

_KEEP_ONE = "keep only one of them"
_RETYPED = re.compile(r"(?i:y|n|yes|no|on|off)|0[\dxob]\w*|\d+\.\d*0|\d+_[\d_]+")
"""Scalars that lose their spelling if they are read as a boolean or a number."""


def add_yaml(text: str, source: str, config: ConfigBuilder) -> None:
    """Add an etcd file to ``config``. Raises ConfigError if it cannot be parsed."""
    (root, *others), warnings = parse_yaml(text, source)
    if not root.value or not _has_values(root):
        raise no_settings(source)
    if not isinstance(root.value, dict):
        hint = paste_hint(text) or "; expected NAME: VALUE"
        raise ConfigError(f"{source} contains no settings{hint}")
    config.warnings += warnings
    _add_section("", root, source, config)
    for other in others:
        why, remedy = "is not in the first YAML document", "move it there"
        for key, entry in other.value.items() if isinstance(other.value, dict) else ():
            _note_dropped((key,), entry, source, config, why, remedy)


def _has_values(node: Node) -> bool:
    """A template whose variables are all empty leaves only keys, which set nothing."""
    if isinstance(node.value, dict):
        return any(_has_values(entry.node) for entry in node.value.values())
    return node.value is not None


def _top_level() -> dict[str, str]:
    """Return the flag names by key, like ``SECTIONS``, for the top of the file."""
    return {
        name: name
        for name in known_flags()
        if name not in COMMAND_FLAGS and name not in unsupported.REMOVED
    }


def _add_section(section: str, node: Node, source: str, config: ConfigBuilder) -> None:
    assert isinstance(node.value, dict)
    names = SECTIONS.get(section) or _top_level()
    parents = tuple(section.split(".")) if section else ()
    for key, entry in node.overridden:
        why = "is overridden by a later line"
        _note_dropped((*parents, key), entry, source, config, why, _KEEP_ONE)
    for key, entry in _in_order_of_effect(node.value):
        origin, value = f"{source}:{entry.line}", entry.node.value
        path = f"{section}.{key}".lstrip(".")
        if hint := lookalike_hint(key):
            # Such a line looks indented or complete, but its setting would be lost.
            config.problems.append(f"{origin}: {key!r} is not a setting{hint}")
        elif path in SECTIONS:
            if isinstance(value, dict):
                _add_section(path, entry.node, source, config)
            elif value is not None:
                reason = "must contain indented NAME: VALUE lines"
                config.problems.append(f"{origin}: {path} {reason}")
        elif not section and key not in names and is_listener_flag(key):
            _add_setting(key, entry.node, origin, config)
        elif key not in names:
            _report_unknown((*parents, key), entry, source, config)
        elif names[key] and value not in (None, []):
            _note_replaced(names[key], origin, config)
            _add_setting(names[key], entry.node, origin, config)


def _in_order_of_effect(entries: dict[str, Entry]) -> list[tuple[str, Entry]]:
    """Fold the keys' case. Of two spellings, etcd applies the one that sorts last."""
    items = [(key.lower(), key, entry) for key, entry in entries.items()]
    first = {name: index for index, (name, _, _) in reversed(list(enumerate(items)))}
    # Sections come last, because etcd takes their settings from nowhere else.
    items.sort(key=lambda item: (item[0] in SECTIONS, first[item[0]], item[1]))
    return [(name, entry) for name, _, entry in items]


def _add_setting(name: str, node: Node, origin: str, config: ConfigBuilder) -> None:
    setting = config.settings.get(unsupported.RENAMED.get(name, name))
    fmt = setting.syntax if setting else Format.LIST
    try:
        text = _flag_text(node, fmt)
    except ValueError as exc:
        config.problems.append(f"{origin}: {name}: {exc}")
        return
    if fmt is Format.DURATION and re.fullmatch(r"[+-]?\d[\d_]*(\.\d+)?e\+?\d\d?", text):
        text = f"{float(text):.0f}"
    if fmt is Format.DURATION and re.fullmatch(r"[+-]?\d[\d_]*", text):
        text = f"{text.replace('_', '')}ns"  # The only format that etcd accepts here.
    if fmt in (Format.TEXT, Format.PATH) and node.is_plain and _RETYPED.fullmatch(text):
        config.warnings.append(
            f"{origin}: {name} is read as text, exactly as written; put it in quotes, "
            "because YAML takes it for a number or a boolean"
        )
    if fmt in ALLOW_LIST_FORMATS and isinstance(node.value, list):
        items = [_flag_text(item, Format.TEXT) for item in node.value]
        config.add(name, items, origin, parse_items)
    elif fmt is Format.COMMON_NAMES and re.search(r",\s+\w", text):
        reason = "could be one name or several; write a list, with each name in quotes"
        config.problems.append(f"{origin}: {name}: {text!r} {reason}")
    else:
        config.add(name, text, origin)


def _flag_text(node: Node, fmt: Format) -> str:
    """Return a value in flag syntax. Raises: ValueError."""
    value = node.value
    if isinstance(value, list) and fmt.is_list:
        return ",".join(_flag_text(item, Format.TEXT) for item in value)
    if isinstance(value, dict) and (fmt in (Format.GATES, Format.CLUSTER) or not value):
        return ",".join(
            f"{key}={_flag_text(entry.node, Format.TEXT)}"
            for key, entry in value.items()
        )
    if isinstance(value, list | dict):
        found = "a list" if isinstance(value, list) else "a mapping"
        raise ValueError(f"expected a single value, not {found}; put text in quotes")
    return value or ""


def _report_unknown(
    path: KeyPath, entry: Entry, source: str, config: ConfigBuilder
) -> None:
    """Report a key that etcd would ignore; old files often list removed flags."""
    values = list(security_values(path, entry))
    for keys, line, name, text in values:
        message = f"{source}:{line}: ignoring unknown security setting {'.'.join(keys)}"
        remedy = f"write it as {_place(name)}" if name else "correct it"
        config.ignored.append(
            IgnoredValue(name, text, message, f"{remedy}, or remove it")
        )
    is_unused = holds_anchor(path, entry) or entry.node.value in (None, [])
    if not values and not is_unused:
        config.warn_unknown(".".join(path), f"{source}:{entry.line}")


def _note_dropped(
    path: KeyPath,
    entry: Entry,
    source: str,
    config: ConfigBuilder,
    why: str,
    remedy: str,
) -> None:
    """Record the security values in text that the parser has warned about."""
    for keys, line, name, text in security_values(path, entry):
        message = f"{source}:{line}: {'.'.join(keys)} {why}"
        config.ignored.append(
            IgnoredValue(name, text, message, remedy, is_reported=True)
        )


def _note_replaced(name: str, origin: str, config: ConfigBuilder) -> None:
    """Record a value that another key for the same setting is about to replace."""
    if name in config.settings and is_protection(name) and config.is_set(name):
        text = format_value(config.settings[name].syntax, config[name])
        message = f"{config.origins[name]}: {name} is overridden by {origin}"
        config.ignored.append(
            IgnoredValue(name, text, message, _KEEP_ONE, is_reported=True)
        )


def _place(name: str) -> str:
    """Return where etcd reads a setting."""
    for section, names in _SECURITY_SECTIONS.items():
        for key in (key for key in names if names[key] == name):
            return f"{key}, indented under {section}"
    return f"{name}, without indentation"
