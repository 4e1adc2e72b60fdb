"""Decides whether a server may start without a value that it would ignore.

etcd ignores unknown keys and variables, and all flags beside a configuration file.
Old files and manifests rely on that, so it causes only a warning. The exception is a
value that asks for protection which the effective settings lack.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from typing import Any

from revstore.common.quantities import parse_boolean
from revstore.common.suggest import close_matches
from revstore.plugin.listeners import is_listener_flag, listener_flags, listener_plugins
from revstore.plugin.schemes import has_tls
from revstore_member.server.config import checks, security
from revstore_member.server.config.all_flags import all_settings, known_flags
from revstore_member.server.config.builder import ConfigBuilder, IgnoredValue
from revstore_member.server.config.formats import parse_value
from revstore_member.server.config.setting import Protection

SIMILARITY_MIN = 0.8
"""Two wrong letters in ten pass for a misspelling, but ETCD_CERT_DIR does not."""

_AUTO_TLS = {"auto-tls": "cert-file", "peer-auto-tls": "peer-cert-file"}
_LISTENERS = (*security.LISTENERS["client"], *security.LISTENERS["peer"])
_WILDCARD_LISTS = ("cors", "host-whitelist")
_RESTORE_CHOICES = (
    "restore-from",
    "restore-to-time",
    "restore-to-revision",
    "restore-timeline",
)
_PROTECTIONS = frozenset(
    {
        *_AUTO_TLS,
        *_LISTENERS,
        *_WILDCARD_LISTS,
        *_RESTORE_CHOICES,
        "data-dir",
        "config-file",
    }
)
"""The flags that protect although they declare no ``Protection``."""


def is_protection(name: str) -> bool:
    """Return whether ignoring a setting can expose the data, hide it, or lose it."""
    if setting := all_settings().get(name):
        return setting.protection is not None or name in _PROTECTIONS
    if not is_listener_flag(name):
        return name in _PROTECTIONS
    # These encrypt and keep what a listener plugin writes, such as the archive.
    return name.endswith(("-key-file", "-retention")) or _enables_backups(name)


def meant_setting(written: str) -> str:
    """Return the setting that an unknown name probably stands for, or ""."""
    names = {letters(spelling): name for spelling, name in _spellings()}
    matches = close_matches(letters(written), names, cutoff=SIMILARITY_MIN)
    return names[matches[0]] if matches else ""


def letters(name: str) -> str:
    """Return what all spellings of a name share, be it in snake, camel or kebab case."""
    return re.sub(r"[^a-z0-9]", "", name.lower())


def report(config: ConfigBuilder) -> None:
    """Report each ignored value. Call this once the effective settings are known."""
    for value in config.ignored:
        if _is_missing(value, config):
            config.warn_unsafe(f"{value.message}, which is unsafe; {value.remedy}")
        elif not value.is_reported:
            config.warnings.append(f"{value.message}; {value.remedy}")


def _enables_backups(name: str) -> bool:
    return any(each.name == name and each.restorer for each in listener_plugins())


def _spellings() -> Iterator[tuple[str, str]]:
    """Yield the names that people give a setting; of equal ones, the last counts."""
    for side, prefix in security.PREFIXES.items():
        keys = {
            "cert-file": f"{prefix}cert-file",
            "key-file": f"{prefix}key-file",
            "auto-tls": f"{prefix}auto-tls",
            "cert-auth": f"{prefix}client-cert-auth",
            "client-cert-auth": f"{prefix}client-cert-auth",
            "ca-file": f"{prefix}trusted-ca-file",  # Its name until etcd 3.3.
            "ca-cert-file": f"{prefix}trusted-ca-file",
            "trusted-ca": f"{prefix}trusted-ca-file",
            "trusted-ca-file": f"{prefix}trusted-ca-file",
            "allowed-cn": f"{side}-cert-allowed-cn",
            "allowed-hostname": f"{side}-cert-allowed-hostname",
            "crl-file": f"{side}-crl-file",
        }
        for start in (prefix, side, f"{side}-transport-security"):
            yield from ((start + key, name) for key, name in keys.items())
    yield from ((name, name) for name in (*known_flags(), *listener_flags()))


def _is_missing(value: IgnoredValue, config: ConfigBuilder) -> bool:
    name, text = value.name, value.text
    if not text.strip():
        return False
    if not name:
        return not _is_false(text)
    if not is_protection(name):
        return False
    if name == "config-file":
        return not config.has_file and os.path.isfile(text)
    if not _would_act(name, text, config):
        return False
    if name not in config.settings:
        return not config.listener_flags.get(name)
    setting = config.settings[name]
    try:
        wanted = setting.validate(parse_value(setting.syntax, text))
    except ValueError:
        return name not in _LISTENERS  # The value may ask for anything.
    return not _is_in_effect(name, wanted, config)


def _would_act(name: str, text: str, config: ConfigBuilder) -> bool:
    """Return whether a setting for backups or restores would change this start.

    Backup scripts have variables with similar names, such as ETCD_ARCHIVE_DIR.
    """
    if name in _RESTORE_CHOICES:
        has_source = name == "restore-from" or bool(config["restore-from"])
        return has_source and not checks.has_data(config["data-dir"])
    if _enables_backups(name):
        return "://" in text
    if name.endswith("-retention"):
        return bool(config.listener_flags)
    return True


def _is_in_effect(name: str, wanted: Any, config: ConfigBuilder) -> bool:
    """Return whether the effective settings protect at least as much as ``wanted``."""
    actual = config[name]
    if wanted == actual:
        return True
    protection = config.settings[name].protection
    if protection in (Protection.WHEN_ON, Protection.KEY_PAIR):
        return bool(actual)
    if protection is Protection.PLUGINS:
        return set(wanted) <= set(actual)
    if protection is Protection.WHEN_OFF:
        return not actual
    if name in _AUTO_TLS:
        return bool(actual or config[_AUTO_TLS[name]])
    if name in _LISTENERS:
        return all(map(has_tls, actual)) or not all(map(has_tls, wanted))
    if name == "data-dir":
        # Otherwise an empty store, without users, would take the place of the real one.
        return checks.has_data(actual) or not checks.has_data(wanted)
    if name in ("tls-min-version", "cipher-suites") and not security.uses_tls(config):
        return True
    if name == "tls-min-version":
        return bool((actual or "TLS1.2") >= wanted)
    if name == "cipher-suites":
        wanted = tuple(map(str.upper, wanted))
    if name in _WILDCARD_LISTS and "*" in wanted:
        return True
    if isinstance(wanted, tuple):
        allows_all = not actual and name != "cors"
        return not allows_all and set(actual) <= set(wanted)
    return False


def _is_false(text: str) -> bool:
    try:
        return not parse_boolean(text)
    except ValueError:
        return False
