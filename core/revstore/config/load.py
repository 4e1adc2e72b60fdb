"""Loads the configuration from file, environment and flags.

Invariants:

1. Flags override environment variables, which override the file, the profile and the
   defaults. REVSTORE_ variables override ETCD_ variables.
2. All problems are reported together.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from revstore.config import checks, foreign
from revstore.config.flags import PARTS, ServerConfig
from revstore.config.layers import Layers, OptionGiven
from revstore.config.profiles import PROFILES
from revstore.config.settings import COMMAND_NAMES, SETTINGS, known_names, similar_name
from revstore.config.tomlfile import TomlFile
from revstore.config.yamlfile import YamlFile
from revstore.errors import ConfigError
from revstore.plugin.kinds import KINDS, Kind
from revstore.plugin.options import OptionText

OWN_PREFIX = "REVSTORE_"
ETCD_PREFIX = "ETCD_"
OPTION_PREFIX = "REVSTORE_SET_"
YAML_SUFFIXES = (".yaml", ".yml", ".json")

RESERVED_VARIABLES = frozenset(
    {"REVSTORE_CONFIG", "REVSTORE_DEBUG", "REVSTORE_PLUGINS", "REVSTORE_TRACE_PLUGINS"}
)
"""Variables with the prefix that are not settings."""


class ConfigProblems(ConfigError):  # noqa: N818 - it holds several
    """The configuration is invalid; ``problems`` lists all errors."""

    def __init__(self, problems: Iterable[str]) -> None:
        self.problems = tuple(problems)
        super().__init__("\n".join(self.problems))


class LoadedConfig(msgspec.Struct, frozen=True):
    """A valid configuration."""

    config: ServerConfig
    origins: dict[str, str]
    """Source of each value, by etcd's flag name or ``kind.plugin.option``."""
    plugin_options: dict[Kind, dict[str, Any]]
    """Options of the plugins in use, for ``PluginManager.make_*``."""
    warnings: list[str]


def load_config(
    argv_flags: Mapping[str, str | list[str]],
    environ: Mapping[str, str] | None = None,
    file: str | os.PathLike[str] | None = None,
) -> LoadedConfig:
    """Load and check the configuration.

    ``argv_flags`` is the result of ``parse_flags``. ``environ`` defaults to the process
    environment, ``file`` to the flag ``config`` or REVSTORE_CONFIG. Files that end in
    .yaml, .yml or .json have etcd's format.

    Raises:
        ConfigProblems: something is wrong; it lists all problems.
        ConfigError: the file cannot be read.
    """
    environ = os.environ if environ is None else environ
    layers = Layers()
    path = file or argv_flags.get("config") or environ.get("REVSTORE_CONFIG") or ""
    etcd_file = _etcd_file(argv_flags, environ)
    documents = [_document(Path(str(path)))] if path else []
    if etcd_file:
        documents.append(YamlFile(Path(etcd_file)))
        environ, argv_flags = _revstore_only(layers, environ, argv_flags)
    _take_profile(layers, argv_flags, environ, documents)
    for document in documents:
        document.pour(layers)
    _take_variables(layers, environ)
    _take_flags(layers, argv_flags)
    _take_option_variables(layers, environ)
    _take_option_flags(layers, argv_flags)
    checks.derive(layers)
    checks.check(layers)
    options, option_origins = layers.plugin_options()
    if layers.problems:
        raise ConfigProblems(layers.problems)
    fields = {SETTINGS[name].field: value for name, value in layers.values.items()}
    return LoadedConfig(
        config=ServerConfig(**fields),
        origins=layers.origins | option_origins,
        plugin_options=options,
        warnings=layers.warnings,
    )


def _document(path: Path) -> TomlFile | YamlFile:
    return YamlFile(path) if path.suffix in YAML_SUFFIXES else TomlFile(path)


def _etcd_file(flags: Mapping[str, str | list[str]], environ: Mapping[str, str]) -> str:
    """Return the path of etcd's configuration file, or an empty string."""
    name = "CONFIG_FILE"
    variables = (environ.get(f"{prefix}{name}") for prefix in (OWN_PREFIX, ETCD_PREFIX))
    return next(filter(None, (str(flags.get("config-file", "")), *variables)), "")


def _revstore_only(
    layers: Layers, environ: Mapping[str, str], flags: Mapping[str, str | list[str]]
) -> tuple[dict[str, str], dict[str, str | list[str]]]:
    """Select the variables and flags that etcd's file does not override.

    etcd ignores all others then, and a manifest may rely on it.
    """
    own = {name for name, setting in SETTINGS.items() if setting.group == PARTS}
    kept_flags = {
        name: value for name, value in flags.items() if name in own | set(COMMAND_NAMES)
    }
    kept_environ = {}
    ignored = [f"--{name}" for name in flags if name not in kept_flags]
    for variable, text in environ.items():
        name = _variable_setting(variable)
        if name is None or name in own:
            kept_environ[variable] = text
        elif text:
            ignored.append(variable)
    if ignored:
        layers.warnings.append(
            f"ignored beside config-file, as in etcd: {', '.join(sorted(ignored))}"
        )
    return kept_environ, kept_flags


def _variable_setting(variable: str) -> str | None:
    """Return the setting that a variable names, or None."""
    if variable in RESERVED_VARIABLES or variable.startswith(OPTION_PREFIX):
        return None
    for prefix in (ETCD_PREFIX, OWN_PREFIX):
        if variable.startswith(prefix):
            name = variable.removeprefix(prefix).lower().replace("_", "-")
            return None if name in COMMAND_NAMES else name
    return None


def _take_profile(
    layers: Layers,
    flags: Mapping[str, str | list[str]],
    environ: Mapping[str, str],
    documents: Sequence[TomlFile | YamlFile],
) -> None:
    """Apply the profile before the file, which overrides it."""
    chosen = (
        flags.get("profile")
        or environ.get(f"{OWN_PREFIX}PROFILE")
        or environ.get(f"{ETCD_PREFIX}PROFILE")
        or next((source.profile() for source in documents), None)
    )
    if isinstance(chosen, str) and chosen in PROFILES:
        layers.take_profile(chosen)


def _take_variables(layers: Layers, environ: Mapping[str, str]) -> None:
    known = frozenset(known_names()) - {*COMMAND_NAMES, *foreign.REMOVED}
    for prefix in (ETCD_PREFIX, OWN_PREFIX):
        for variable in sorted(environ):
            text, name = environ[variable], _variable_setting(variable)
            if name is None or not text or not variable.startswith(prefix):
                continue
            if name in known:
                layers.take_text(name, text, f"environment {variable}")
            else:
                # Not an error: variables outlive the flags that they name, and
                # Kubernetes puts REVSTORE_PORT and its like into the environment of
                # every pod beside a service named "revstore".
                reason = foreign.REMOVED.get(name)
                text = f"there is no setting {name}" + (
                    f" ({reason})" if reason else similar_name(name)
                )
                layers.warnings.append(f"environment {variable}: {text}; it is ignored")


def _take_flags(layers: Layers, flags: Mapping[str, str | list[str]]) -> None:
    if flags.get("debug") == "true":
        layers.take_text("log-level", "debug", "flag --debug")
    for name, value in flags.items():
        if name in COMMAND_NAMES:
            continue
        texts = [value] if isinstance(value, str) else value
        for text in texts:
            layers.take_text(name, text, f"flag --{name}")


def _take_option_variables(layers: Layers, environ: Mapping[str, str]) -> None:
    """Apply REVSTORE_SET_<PLUGIN>_<OPTION> for the plugins in use."""
    names = {_variable_part(layers.values[kind]): layers.values[kind] for kind in KINDS}
    for variable in sorted(environ):
        if not variable.startswith(OPTION_PREFIX):
            continue
        rest = variable.removeprefix(OPTION_PREFIX)
        origin = f"environment {variable}"
        matches = [part for part in names if rest.startswith(f"{part}_")]
        if not matches:
            layers.problem(
                origin,
                "matches no plugin in use; write REVSTORE_SET_<PLUGIN>_<OPTION> with "
                f"one of {', '.join(sorted(names))}",
            )
            continue
        part = max(matches, key=len)
        option = rest.removeprefix(f"{part}_").lower()
        value = OptionText(environ[variable])
        layers.options.append(OptionGiven("", names[part], option, value, origin))


def _variable_part(plugin: str) -> str:
    return plugin.upper().replace("-", "_")


def _take_option_flags(layers: Layers, flags: Mapping[str, str | list[str]]) -> None:
    value = flags.get("set", [])
    for text in [value] if isinstance(value, str) else value:
        layers.take_set(text, "flag --set")
