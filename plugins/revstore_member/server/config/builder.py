"""Merges settings from several sources; later sources override earlier ones.

Every value is validated, even if it is overridden later. Problems are collected rather
than raised, so that they can all be reported at once.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from revstore.errors import ConfigError
from revstore.plugin.kinds import KINDS, NO_LAYER, OPTIONAL_KINDS, Kind
from revstore.plugin.listeners import is_listener_flag
from revstore.plugin.manager import PluginManager
from revstore.plugin.options import OptionText, PluginOption
from revstore.plugin.sources import BUILTIN
from revstore_member.server.config import unsupported
from revstore_member.server.config.flags import suggest_flag
from revstore_member.server.config.formats import Format, format_value, parse_value
from revstore_member.server.config.passwords import check_no_password, hide_passwords
from revstore_member.server.config.profiles import PROFILES
from revstore_member.server.config.setting import Setting

DEFAULT_ORIGIN = "default"
DIRECTORY_ORIGIN = "data directory"
_DERIVED = "derived from"


class IgnoredValue(NamedTuple):
    """A value that has no effect; see ``ignored``."""

    name: str
    """The setting that it was meant for; empty for an unknown security setting."""
    text: str
    message: str
    remedy: str
    is_reported: bool = False
    """True if ``message`` is not needed as a warning."""


def no_settings(source: str) -> ConfigError:
    """Return the error for an empty file, as a failed template or a full disk leaves.

    With the defaults, a new store without users would take the place of the real one.
    """
    return ConfigError(
        f"{source} contains no settings; restore its content, or name no file to use "
        "the defaults"
    )


class ConfigBuilder:
    """The values merged so far, where each came from, and any warnings or problems."""

    def __init__(self, settings: Mapping[str, Setting]) -> None:
        self.settings = settings
        """The server's and the features' settings, by flag name."""
        self.values = {name: setting.default for name, setting in settings.items()}
        self.origins = dict.fromkeys(settings, DEFAULT_ORIGIN)
        self.options: list[PluginOption] = []
        self.peer_transport_options: dict[str, Any] = {}
        self.other_transport_options: dict[str, dict[str, Any]] = {}
        self.stored_backend = ""
        """The backend of an existing data directory, if that was looked up."""
        self.old_backend_options: dict[str, Any] = {}
        self.stored_layers: Sequence[str] = ()
        self.old_layer_options: dict[str, dict[str, Any]] = {}
        self.optional_options: dict[tuple[Kind, str], dict[str, Any]] = {}
        self.listener_flags: dict[str, Any] = {}
        self.has_file = False
        self.ignored: list[IgnoredValue] = []
        self.warnings: list[str] = []
        self.unsafe: list[str] = []
        self.problems: list[str] = []

    def __getitem__(self, name: str) -> Any:
        return self.values[name]

    def is_set(self, name: str) -> bool:
        """Return whether any source has provided a value."""
        return self.origins[name] != DEFAULT_ORIGIN

    def is_derived(self, name: str) -> bool:
        return self.origins[name].startswith(_DERIVED)

    def derive(self, name: str, value: Any, source: str) -> None:
        """Store a value that follows from the settings named in ``source``."""
        self.set(name, value, f"{_DERIVED} {source}")

    def require_together(self, first: str, second: str) -> None:
        if bool(self[first]) != bool(self[second]):
            self.reject(first, f"and {second} must be set together", second)

    def allow_one_of(self, *names: str) -> None:
        used = [name for name in names if self[name] and not self.is_derived(name)]
        if len(used) > 1:
            self.reject(used[1], f"and {used[0]} are mutually exclusive")

    def reject(self, name: str, reason: str, *related: str) -> None:
        """Report an invalid setting; if it is unset, cite a ``related`` setting."""
        culprit = next(filter(self.is_set, (name, *related)), name)
        self.problems.append(f"{self.origins[culprit]}: {name} {reason}")

    def warn(self, name: str, reason: str) -> None:
        """Report a questionable setting."""
        self.warnings.append(f"{self.origins[name]}: {name} {reason}")

    def warn_unsafe(self, message: str) -> None:
        """Report missing protection. It stops a server, but no offline command."""
        self.warnings.append(message)
        self.unsafe.append(message)

    def warn_unknown(self, name: str, origin: str) -> None:
        """Warn about an unknown or obsolete name where it is not an error."""
        reason = unsupported.REMOVED.get(name)
        hint = f" ({reason})" if reason else suggest_flag(name, self.settings)
        self.warnings.append(f"{origin}: ignoring unknown setting {name}{hint}")

    def set(self, name: str, value: Any, origin: str) -> None:
        """Store a value that is already parsed and validated."""
        if name == "feature-gates":
            # Merge gates individually, so that setting one does not reset the others.
            value = self[name] | value
        setting = self.settings[name]
        is_restricted = setting.is_restriction and self[name] != setting.default
        if is_restricted and any(self[name]) and not any(value):
            # Probably a template with a missing variable.
            self.problems.append(
                f"{origin}: {name} is empty, but {self.origins[name]} sets it; remove "
                "one of them"
            )
        self.values[name], self.origins[name] = value, origin

    def add(
        self,
        name: str,
        raw: Any,
        origin: str,
        parse: Callable[[Format, Any], Any] = parse_value,
    ) -> None:
        """Parse, validate and store a value supplied by the user."""
        if new_name := unsupported.RENAMED.get(name):
            self.warnings.append(f"{origin}: {name} has been renamed to {new_name}")
            name = new_name
        hide_passwords(raw)
        setting = self.settings.get(name)
        if setting and setting.is_secret and not isinstance(raw, str):
            # The parser's error would quote the secret.
            self.problems.append(f"{origin}: {name} must be text; put it in quotes")
            return
        try:
            if setting:
                if not setting.is_secret:
                    check_no_password(name, setting.syntax, raw)
                value = setting.validate(parse(setting.syntax, raw))
                if setting.is_restriction and value == () and raw != []:
                    value = ("",)  # As in etcd; see ``security.drop_empty_items``.
                self.set(name, value, origin)
            elif gate := unsupported.GATED.get(name):
                self.set("feature-gates", {gate: parse(Format.BOOLEAN, raw)}, origin)
                self.warnings.append(
                    f"{origin}: {name} is now feature-gates={gate}=true|false"
                )
            elif name in unsupported.FLAGS:
                self._add_unsupported(name, str(raw), origin)
            elif reason := unsupported.REMOVED.get(name):
                self.problems.append(f"{origin}: {name} does not exist: {reason}")
            elif is_listener_flag(name):
                self.listener_flags[name], self.origins[name] = raw, origin
            else:
                hint = suggest_flag(name, self.settings)
                self.problems.append(f"{origin}: unknown setting {name}{hint}")
        except ValueError as exc:
            self.problems.append(f"{origin}: {name}: {exc}")

    def _add_unsupported(self, name: str, text: str, origin: str) -> None:
        flag = unsupported.FLAGS[name]
        if flag.switch:
            with suppress(ValueError):  # Normalize the spelling.
                text = format_value(Format.BOOLEAN, parse_value(Format.BOOLEAN, text))
        if text in flag.silent:
            return
        if flag.fatal:
            self.problems.append(f"{origin}: {name} is not supported: {flag.reason}")
        else:
            self.warnings.append(f"{origin}: {name} has no effect: {flag.reason}")

    def follow_directory(self, backend: str, wal: str, layers: Sequence[str]) -> None:
        """Keep a data directory's plugins, unless others were set explicitly.

        Call this before ``apply_profile``, because the profile ranks lower.
        """
        self.stored_backend = backend
        self.stored_layers = layers
        # An empty setting may be a template's missing variable, and must not decrypt.
        if layers and not self["layer"]:
            self.set("layer", tuple(layers), DIRECTORY_ORIGIN)
        if not self.is_set("wal"):
            self.set("wal", wal, DIRECTORY_ORIGIN)
        if self.is_set("backend"):
            return
        profile = PROFILES[self["profile"]].settings if self["profile"] else {}
        if (wanted := profile.get("backend", backend)) != backend:
            if self["convert-backend"]:
                return
            self.warn(
                "profile",
                f"selects backend {wanted!r}, but the data directory keeps {backend!r}; "
                "convert-backend would convert it",
            )
        self.set("backend", backend, DIRECTORY_ORIGIN)

    def apply_profile(self) -> None:
        """Use the selected profile for anything that was not set explicitly."""
        if not self["profile"]:
            return
        profile, origin = PROFILES[self["profile"]], f"profile {self['profile']}"
        for name, value in profile.settings.items():
            if not self.is_set(name):
                self.set(name, value, origin)
            elif name == "feature-gates":
                self.values[name] = value | self[name]
        self.options[:0] = [
            PluginOption(kind, plugin, name, value, origin)
            for (kind, plugin), options in profile.options.items()
            for name, value in options.items()
            if self[kind] == plugin
        ]

    def report_unused_option(self, message: str) -> None:
        """Report a flag or variable for a plugin that is not in use.

        After a conversion, the same command line still has the old backend's options.
        """
        if self["convert-backend"]:
            self.warnings.append(message)
        else:
            self.problems.append(message)

    def _converts_from(self, kind: str, plugin: str) -> bool:
        """Return whether a plugin is the backend that this start replaces."""
        is_old = plugin == self.stored_backend and plugin != self["backend"]
        return self["convert-backend"] and is_old and kind in ("", "backend")

    def other_transports(self) -> list[str]:
        """Return the transports that listen for clients beside the chosen one."""
        chosen, urls = self["transport"], self["listen-client-urls"]
        names = {PluginManager().transport_for(url, chosen) for url in urls}
        return sorted(names - {chosen})

    def optional_plugins(self) -> list[tuple[Kind, str]]:
        """Return the kind and name of each policy, authenticator and layer, in order."""
        plugins: list[tuple[Kind, str]] = []
        for kind in OPTIONAL_KINDS:
            names = [self[kind]] if isinstance(self[kind], str) else self[kind]
            if (kind, *names) != ("layer", NO_LAYER):
                plugins += [(kind, name) for name in names if name]
        return plugins

    def resolve_options(self) -> dict[Kind, dict[str, Any]]:
        """Return the selected plugins' options by kind, and record their origins.

        An option for any other plugin is a warning in a file and an error elsewhere.
        """
        options: dict[Kind, dict[str, Any]] = {kind: {} for kind in KINDS}
        others = self.other_transports() if self.options else ()
        self.optional_options = {plugin: {} for plugin in self.optional_plugins()}
        tables = {(kind, self[kind]): options[kind] for kind in KINDS}
        tables |= self.optional_options
        in_use = ", ".join(f"{kind} {name}" for kind, name in tables)
        for given_kind, plugin, name, value, origin in self.options:
            hide_passwords(value)
            given_kind, plugin = given_kind.lower(), parse_value(Format.PLUGIN, plugin)
            kinds = [
                k for k, used in tables if used == plugin and given_kind in ("", k)
            ]
            option, dot, key = name.partition(".")
            field = option.replace("-", "_") + dot + key
            for kind in kinds:
                tables[kind, plugin].pop(
                    field, None
                )  # A table's entries keep their order.
                tables[kind, plugin][field] = value
                self.origins[f"{kind}.{plugin}.{field}"] = origin
            is_transport = given_kind in ("", "transport")
            if is_other := is_transport and plugin in others:
                self.other_transport_options.setdefault(plugin, {})[field] = value
                self.origins[f"transport.{plugin}.{field}"] = origin
            if is_transport and self["peer-transport"] == plugin:
                self.peer_transport_options[field] = value
                self.origins[f"transport.{plugin}.{field}"] = origin
            elif self._converts_from(given_kind, plugin):
                self.old_backend_options[field] = value
            elif not kinds and plugin in self.stored_layers:
                self.old_layer_options.setdefault(plugin, {})[field] = value
            elif not kinds and not is_other:
                message = (
                    f"{origin}: {name} has no effect: plugin {plugin!r} is not in use "
                    f"(using {in_use})"
                )
                if isinstance(value, OptionText):
                    self.report_unused_option(message)
                elif (given_kind, field) == ("layer", "key_file"):
                    self.warnings.append(message)  # It is not the server's key-file.
                else:
                    self._ignore_option(name, value, message)
                self._check_forgotten_layer(given_kind, plugin, origin)
        return options

    def _check_forgotten_layer(self, kind: str, plugin: str, origin: str) -> None:
        """A key without its layer would give a plain store that passes for encrypted."""
        is_layer = (kind or BUILTIN.get(plugin, ("",))[0]) == "layer"
        if not is_layer or self["layer"]:
            return
        message = (
            f"{origin}: layer {plugin!r} has options, but is not enabled; set layer to "
            f"{plugin}, or to {NO_LAYER}"
        )
        if self.is_set("layer"):
            self.problems.append(message)
        else:  # A caller that has not read the directory may yet find the layer there.
            self.warn_unsafe(message)

    def _ignore_option(self, name: str, value: Any, message: str) -> None:
        """A server's setting at the end of a TOML file is in the last plugin's table."""
        name = name.lower().replace("_", "-")
        if name in self.settings or is_listener_flag(name):
            text = ",".join(map(str, value)) if isinstance(value, list) else str(value)
            remedy = "move it under [server]"
            self.ignored.append(IgnoredValue(name, text, message, remedy))
        else:
            self.warnings.append(message)
