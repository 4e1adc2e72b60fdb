"""Merges settings from several sources; later sources override earlier ones.

Invariants:

1. Every value is checked, even if a later source overrides it.
2. All problems are collected and reported together.
3. The source of each value is kept.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec

from revstore.config import foreign
from revstore.config.forms import Form, from_text, from_value, to_text
from revstore.config.profiles import PROFILES
from revstore.config.settings import SETTINGS, similar_name
from revstore.plugin.kinds import KINDS, Kind
from revstore.plugin.options import OptionText

DEFAULT_ORIGIN = "default"


class OptionGiven(msgspec.Struct, frozen=True):
    """A plugin option, before the plugins in use are known."""

    kind: str
    """Plugin kind; empty if not given."""
    plugin: str
    option: str
    value: Any
    origin: str


class Layers:
    """Merged values with their sources, warnings and problems."""

    def __init__(self) -> None:
        self.values: dict[str, Any] = {
            name: setting.default for name, setting in SETTINGS.items()
        }
        self.origins = dict.fromkeys(SETTINGS, DEFAULT_ORIGIN)
        self.options: list[OptionGiven] = []
        self.warnings: list[str] = []
        self.problems: list[str] = []

    def given(self, name: str) -> bool:
        """True if a setting was given explicitly."""
        return self.origins[name] != DEFAULT_ORIGIN

    def problem(self, origin: str, text: str) -> None:
        """Report a problem."""
        self.problems.append(f"{origin}: {text}" if origin else text)

    def take_text(self, name: str, text: str, origin: str) -> None:
        """Set a value from a flag or an environment variable."""
        self._take(name, text, origin, is_text=True)

    def take_value(self, name: str, value: Any, origin: str) -> None:
        """Set a value from a TOML file."""
        self._take(name, value, origin, is_text=False)

    def take_profile(self, name: str) -> None:
        """Apply a profile. Other sources override its plugin options."""
        profile = PROFILES[name]
        origin = f"profile {name}"
        for setting, value in profile.settings.items():
            self.values[setting] = value
            self.origins[setting] = origin
        self.options = [
            OptionGiven(kind, plugin, option, value, origin)
            for (kind, plugin), chosen in profile.options.items()
            for option, value in chosen.items()
        ] + self.options

    def _take(self, name: str, value: Any, origin: str, *, is_text: bool) -> None:
        if name in foreign.RENAMED:
            new = foreign.RENAMED[name]
            self.warnings.append(f"{origin}: {name} is the old spelling of {new}")
            name = new
        setting = SETTINGS.get(name)
        if setting is not None:
            try:
                read = from_text if is_text else from_value
                checked = setting.checked(read(setting.form, value))
                if setting.form is Form.GATES:
                    # Merge per gate, so that one flag does not undo another.
                    checked = self.values[name] | checked
                self.values[name] = checked
                self.origins[name] = origin
            except ValueError as exc:
                self.problem(origin, f"{name}: {exc}")
        elif name in foreign.GATED:
            self._take_gate(name, value, origin, is_text=is_text)
        else:
            self._take_foreign(name, value, origin)

    def _take_gate(self, name: str, value: Any, origin: str, *, is_text: bool) -> None:
        gate = foreign.GATED[name]
        try:
            on = (from_text if is_text else from_value)(Form.BOOLEAN, value)
        except ValueError as exc:
            self.problem(origin, f"{name}: {exc}")
            return
        self.warnings.append(f"{origin}: {name} is now feature-gates={gate}=true|false")
        self.values["feature-gates"] = self.values["feature-gates"] | {gate: on}
        self.origins["feature-gates"] = origin

    def _take_foreign(self, name: str, value: Any, origin: str) -> None:
        flag = foreign.FLAGS.get(name)
        if flag is not None:
            if _plain(value, flag.switch) in flag.silent:
                return
            if flag.refused:
                self.problem(origin, f"{name} is not supported: {flag.reason}")
            else:
                self.warnings.append(f"{origin}: {name} has no effect: {flag.reason}")
        elif name in foreign.REMOVED:
            self.problem(origin, f"{name} does not exist: {foreign.REMOVED[name]}")
        else:
            self.problem(origin, f"there is no setting {name}{similar_name(name)}")

    def take_set(self, text: str, origin: str) -> None:
        """Set a plugin option from ``[kind.]plugin.option=value``."""
        path, equals, value = text.partition("=")
        parts = path.strip().split(".")
        if not equals or len(parts) not in (2, 3) or not all(parts):
            self.problem(
                origin,
                f"{text!r} is not of the form plugin.option=value, for example "
                "lmdb.some_option=1",
            )
            return
        kind, plugin, option = ["", *parts][-3:]
        self.options.append(
            OptionGiven(kind, plugin, option, OptionText(value), origin)
        )

    def plugin_options(self) -> tuple[dict[Kind, dict[str, Any]], dict[str, str]]:
        """Return the options of the plugins in use, by kind, and their sources.

        Options of other plugins: a warning if a file has them, a problem otherwise.
        """
        chosen: dict[Kind, str] = {kind: self.values[kind] for kind in KINDS}
        options: dict[Kind, dict[str, Any]] = {kind: {} for kind in KINDS}
        origins: dict[str, str] = {}
        for given in self.options:
            kinds = [
                kind
                for kind in KINDS
                if chosen[kind] == given.plugin and given.kind in ("", kind)
            ]
            if not kinds:
                self._option_of_other(given, chosen)
                continue
            option = given.option.replace("-", "_")
            for kind in kinds:
                options[kind][option] = given.value
                origins[f"{kind}.{given.plugin}.{option}"] = given.origin
        return options, origins

    def _option_of_other(self, given: OptionGiven, chosen: Mapping[Kind, str]) -> None:
        if given.origin.startswith("profile "):
            return
        in_use = ", ".join(f"{kind} {name}" for kind, name in chosen.items())
        text = f"the plugin {given.plugin!r} is not in use; in use are {in_use}"
        if isinstance(given.value, OptionText):
            self.problem(given.origin, text)
        else:
            self.warnings.append(
                f"{given.origin}: {given.option} has no effect: {text}"
            )


def _plain(value: Any, is_boolean: bool) -> str:
    """Normalize a value; booleans have several spellings."""
    text = str(value)
    if is_boolean:
        with suppress(ValueError):
            return to_text(Form.BOOLEAN, from_text(Form.BOOLEAN, text))
    return text
