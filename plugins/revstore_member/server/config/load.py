"""Loads the configuration from files, environment variables and flags.

Precedence, from highest to lowest: flags, REVSTORE_ variables, ETCD_ variables, the
file, the plugins of an existing data directory, the profile, the defaults.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from revstore.common.suggest import close_matches
from revstore.errors import ConfigError, StorageError
from revstore.plugin.kinds import KINDS, Kind
from revstore.plugin.listeners import is_listener_flag
from revstore.plugin.options import (
    OPTION_PREFIX,
    parse_option_flag,
    parse_option_variable,
)
from revstore.plugin.sources import BUILTIN
from revstore_member.server.config import checks, ignored, unsupported
from revstore_member.server.config.all_flags import all_settings, known_flags
from revstore_member.server.config.builder import (
    ConfigBuilder,
    IgnoredValue,
)
from revstore_member.server.config.flags import COMMAND_FLAGS, ServerConfig
from revstore_member.server.config.service_links import (
    is_linked_service,
    is_service_link,
)
from revstore_member.server.config.setting import PLUGINS, RESTORE

PREFIXES = ("ETCD_", "REVSTORE_")

RESERVED_VARIABLES = frozenset(
    {
        "REVSTORE_CONFIG",
        "REVSTORE_DEBUG",
        "REVSTORE_ANY_PROCESSOR",
        "REVSTORE_BUILD_CACHE",
        "REVSTORE_KERNELS",
        "REVSTORE_PLUGINS",
        "REVSTORE_PYTHON",
        "REVSTORE_RECORD",
        "REVSTORE_RECORD_NAMES",
        "REVSTORE_TRACE_PLUGINS",
    }
)
"""REVSTORE_ variables that are not settings."""


class ConfigProblems(ConfigError):  # noqa: N818 - aggregates several errors
    """The configuration is invalid; ``problems`` lists all errors."""

    def __init__(
        self, problems: Iterable[str], flags: Mapping[str, Any] | None = None
    ) -> None:
        self.problems = tuple(problems)
        self.flags = flags
        """The values by flag name, if all sources were read. Invalid ones are left out."""
        super().__init__("\n".join(self.problems))


class LoadedConfig(msgspec.Struct, frozen=True):
    """A valid configuration."""

    config: ServerConfig
    origins: dict[str, str]
    """Where each value came from, by flag name or ``kind.plugin.option``."""
    plugin_options: dict[Kind, dict[str, Any]]
    """Options for the selected plugins, to pass to ``PluginManager.make_*``."""
    warnings: list[str]
    peer_transport_options: dict[str, Any] = {}
    unsafe: list[str] = []
    """The warnings about missing protection. A server must not start with any."""
    listener_flags: dict[str, Any] = {}
    """The values of the flags that listener plugins add."""
    old_backend_options: dict[str, Any] = {}
    """Options for the backend that ``convert-backend`` replaces."""
    other_transport_options: dict[str, dict[str, Any]] = {}
    """Options for the transports that listen for clients beside the chosen one."""
    optional_options: dict[tuple[Kind, str], dict[str, Any]] = {}
    """The policies, the authenticator and the layers in order, each with its options."""
    old_layer_options: dict[str, dict[str, Any]] = {}
    """Options for the layers that ``convert-backend`` removes."""

    def selected_plugins(self) -> list[tuple[str, Kind, str, dict[str, Any]]]:
        """Return the selecting flag, kind, name and options of each plugin in use."""
        peer, peer_options = self.config.peer_transport, self.peer_transport_options
        plugins: list[tuple[str, Kind, str, dict[str, Any]]] = [
            (kind, kind, self.config.get(kind), self.plugin_options[kind])
            for kind in KINDS
        ]
        if peer != self.config.transport:
            plugins.append(("peer-transport", "transport", peer, peer_options))
        for name, options in self.other_transport_options.items():
            if name != peer:
                plugins.append(("listen-client-urls", "transport", name, options))
        for (kind, name), options in self.optional_options.items():
            plugins.append((kind, kind, name, options))
        return plugins


def load_config(
    flags: Mapping[str, str | list[str]],
    environ: Mapping[str, str] | None = None,
    file: str | os.PathLike[str] | None = None,
    *,
    reads_directory: bool = False,
) -> LoadedConfig:
    """Load and validate the configuration.

    ``flags`` comes from ``parse_flags``. ``environ`` defaults to ``os.environ``, and
    ``file`` to --config or REVSTORE_CONFIG. YAML and JSON files use etcd's format.
    With ``reads_directory``, an existing data directory supplies its plugins.

    Raises:
        ConfigProblems: the configuration is invalid.
        ConfigError: a file cannot be read.
    """
    environ = os.environ if environ is None else environ
    config = ConfigBuilder(all_settings())
    if file := file or str(flags.get("config") or environ.get("REVSTORE_CONFIG", "")):
        from revstore_member.server.config.files import read_file

        read_file(Path(file), config)
    etcd_file = (
        flags.get("config-file")
        or environ.get("REVSTORE_CONFIG_FILE")
        or environ.get("ETCD_CONFIG_FILE")
    )
    if etcd_file:
        from revstore_member.server.config.files import read_yaml

        read_yaml(Path(str(etcd_file)), config)
    config.has_file = bool(file or etcd_file)
    _add_overrides(config, flags, environ, has_etcd_file=bool(etcd_file))
    if reads_directory:
        _add_stored_plugins(config)
    config.apply_profile()
    _add_option_variables(config, environ)
    _add_option_flags(config, flags.get("set", []))
    checks.derive_defaults(config)
    checks.check(config)
    options = config.resolve_options()
    ignored.report(config)
    if config.problems:
        raise ConfigProblems(config.problems, config.values)
    return LoadedConfig(
        ServerConfig.from_flags(config.values),
        config.origins,
        options,
        config.warnings,
        config.peer_transport_options,
        config.unsafe,
        config.listener_flags,
        config.old_backend_options,
        config.other_transport_options,
        config.optional_options,
        config.old_layer_options,
    )


def _add_overrides(
    config: ConfigBuilder,
    flags: Mapping[str, str | list[str]],
    environ: Mapping[str, str],
    *,
    has_etcd_file: bool,
) -> None:
    """Add the settings from environment variables and flags."""
    beside_file = []

    def applies(name: str, text: str, source: str, spelling: str) -> bool:
        if name in COMMAND_FLAGS:
            return False
        if has_etcd_file and not _applies_beside_file(name):
            beside_file.append(spelling)
            message = f"{source} {spelling}: ignored because config-file is set"
            remedy = f"set {name} in that file, or remove {spelling}"
            value = IgnoredValue(name, text, message, remedy, is_reported=True)
            config.ignored.append(value)
            return False
        return True

    for variable, text in sorted(environ.items()):  # ETCD_ sorts before REVSTORE_.
        if variable in RESERVED_VARIABLES or variable.startswith(OPTION_PREFIX):
            continue
        if is_service_link(variable, text):
            continue
        name = variable.partition("_")[2].lower().replace("_", "-")
        is_security = name in config.settings and config.settings[name].guards
        # As in etcd, an empty variable is unset, but a blank security setting is not.
        is_set = text.strip() or (is_security and text.strip("\r\n"))
        if not is_set:
            continue
        if not variable.startswith(PREFIXES):
            if is_security and _resembles_prefix(variable.partition("_")[0]):
                _ignore_misspelled(config, variable, name, text)
        elif name == "config":  # Only REVSTORE_CONFIG exists.
            _ignore_misspelled(config, variable, "config-file", text)
        elif name not in known_flags() and not is_listener_flag(name):
            _add_unknown_variable(config, variable, name, text)
        elif applies(name, text, "environment", variable):
            if not text.strip():
                reason = f"{name} is only white space; give it a value, or unset it"
                config.problems.append(f"environment {variable}: {reason}")
            elif name in unsupported.REMOVED:
                config.warn_unknown(name, f"environment {variable}")
            else:
                config.add(name, text, f"environment {variable}")
    if flags.get("debug") == "true":
        config.add("log-level", "debug", "flag --debug")
    for name, given in flags.items():
        values = given if isinstance(given, list) else [given]
        if name == "set" or not applies(name, str(values[-1]), "flag", f"--{name}"):
            continue
        if len(values) > 1 and name != "feature-gates":  # Gates add up, as in etcd.
            config.warnings.append(
                f"flag --{name} is repeated; only its last value counts"
            )
            values = values[-1:]
        for value in values:
            config.add(name, value, f"flag --{name}")
    if beside_file:
        names = ", ".join(sorted(beside_file))
        config.warnings.append(f"ignored because config-file is set: {names}")


def _applies_beside_file(name: str) -> bool:
    # etcd ignores flags and environment variables when it is given a configuration
    # file, and existing manifests may rely on that.
    if setting := all_settings().get(name):
        is_revstore_only = setting.group in (PLUGINS.title, RESTORE.title)
        return is_revstore_only or setting.applies_beside_file
    return is_listener_flag(name)


def _resembles_prefix(word: str) -> bool:
    """Return True for ECTD or etcd, but not for another program's ETCDCTL."""
    word = word.upper()
    prefixes = [prefix.removesuffix("_") for prefix in PREFIXES]
    # RESTORE, KEYSTORE and REVSTORECTL are close too, but they are no misspellings.
    if word.endswith(("STORE", "CTL")):
        return word in prefixes
    # A match shares three letters. So the common SSL_CERT_FILE costs a start no import.
    related = [prefix for prefix in prefixes if len(set(prefix) & set(word)) >= 3]
    return bool(related and close_matches(word, related, cutoff=0.75))


def _add_unknown_variable(
    config: ConfigBuilder, variable: str, name: str, text: str
) -> None:
    if ignored.is_protection(meant := ignored.meant_setting(name)):
        _ignore_misspelled(config, variable, meant, text)
    else:
        # Not an error, because obsolete variables linger.
        config.warn_unknown(name, f"environment {variable}")


def _ignore_misspelled(
    config: ConfigBuilder, variable: str, meant: str, text: str
) -> None:
    prefix = variable.partition("_")[0] if variable.startswith(PREFIXES) else "ETCD"
    spelling = f"{prefix}_{meant.upper().replace('-', '_')}"
    message = f"environment {variable}: ignoring an unknown setting"
    remedy = f"rename it to {spelling}, or unset it"
    config.ignored.append(IgnoredValue(meant, text, message, remedy))


def _add_stored_plugins(config: ConfigBuilder) -> None:
    from revstore_member.replica.damage.repair_files import (
        find_manifest,  # Slow to import.
    )
    from revstore_member.replica.startup.manifest import layer_names

    # Opening the directory reports these errors, or repairs their cause.
    with suppress(OSError, ValueError, StorageError):
        path = config["data-dir"] or checks.default_data_dir(config["name"])
        if manifest := find_manifest(Path(path)):
            layers = layer_names(manifest)
            config.follow_directory(manifest["backend"], manifest["wal"], layers)


def _add_option_variables(config: ConfigBuilder, environ: Mapping[str, str]) -> None:
    names = [config[flag] for flag in (*KINDS, "peer-transport")]
    names += [name for _, name in config.optional_plugins()]
    names += config.stored_layers
    if config["convert-backend"] and config.stored_backend:
        names.append(config.stored_backend)
    if any(variable.startswith(OPTION_PREFIX) for variable in environ):
        names += config.other_transports()
    # The key of a layer that is not enabled is a slip that ``resolve_options`` stops.
    layers = [name for name, (kind, _) in BUILTIN.items() if kind == "layer"]
    for variable, text in sorted(environ.items()):
        if not variable.startswith(OPTION_PREFIX):
            continue
        if is_linked_service(variable, environ):
            continue
        if option := parse_option_variable(variable, text, [*names, *layers]):
            config.options.append(option)
        else:
            plugins = {name.upper().replace("-", "_") for name in names}
            config.report_unused_option(
                f"environment {variable}: no such plugin is in use; expected "
                f"{OPTION_PREFIX}<PLUGIN>_<OPTION> with one of {', '.join(sorted(plugins))}"
            )


def _add_option_flags(config: ConfigBuilder, texts: str | list[str]) -> None:
    for text in [texts] if isinstance(texts, str) else texts:
        try:
            config.options.append(parse_option_flag(text))
        except ConfigError as exc:
            config.problems.append(str(exc))
