"""Table of all settings, derived from the model."""

from __future__ import annotations

from collections.abc import Mapping
from difflib import get_close_matches
from typing import Any, get_args, get_origin, get_type_hints

import msgspec

from revstore.config import foreign
from revstore.config.flags import ServerConfig
from revstore.config.forms import Form, to_text

_FORMS: dict[Any, Form] = {
    str: Form.TEXT,
    int: Form.INTEGER,
    bool: Form.BOOLEAN,
    float: Form.DURATION,
    tuple: Form.LIST,
}


class Setting(msgspec.Struct, frozen=True):
    """A setting."""

    name: str
    """etcd's flag name."""
    form: Form
    default: Any
    meaning: str
    group: str
    choices: tuple[str, ...]
    low: float | None
    high: float | None
    zero: bool
    """Whether 0 means the default."""
    aliases: Mapping[str, str]
    """Alternative names of the choices."""

    @property
    def field(self) -> str:
        """Name of the field in ``ServerConfig``."""
        return self.name.replace("-", "_")

    def default_text(self) -> str:
        """Return the default as for a flag."""
        return to_text(self.form, self.default)

    def checked(self, value: Any) -> Any:
        """Return a value after checking choices and bounds.

        Raises:
            ValueError: the value is invalid.
        """
        if self.zero and value == 0:
            return self.default
        if self.choices:
            return self._choice(str(value))
        if self.low is not None and value < self.low:
            raise ValueError(f"must be at least {self._bound(self.low)}")
        if self.high is not None and value > self.high:
            raise ValueError(f"must be at most {self._bound(self.high)}")
        return value

    def _choice(self, value: str) -> str:
        """Return the choice that a text matches, ignoring case."""
        canonical = self.aliases.get(value.lower(), value.lower())
        for choice in self.choices:
            if choice.lower() == canonical:
                return choice
        known = ", ".join(repr(choice) for choice in self.choices if choice)
        close = get_close_matches(value, self.choices, n=1)
        hint = f"; did you mean {close[0]!r}?" if close else ""
        raise ValueError(f"{value!r} is none of {known}{hint}")

    def full_meaning(self) -> str:
        """Return the description with the choices and the meaning of 0."""
        text = self.meaning
        choices = [choice for choice in self.choices if choice]
        if choices:
            text += f" One of {', '.join(choices)}."
        return f"{text} 0 means the default." if self.zero else text

    def _bound(self, bound: float) -> str:
        return to_text(self.form, bound)


def _table() -> dict[str, Setting]:
    hints = get_type_hints(ServerConfig, include_extras=True)
    table = {}
    for field in msgspec.structs.fields(ServerConfig):
        plain, meta = get_args(hints[field.name])[:2]
        extra = meta.extra
        default = (
            field.default_factory()
            if field.default is msgspec.NODEFAULT
            else field.default
        )
        name = field.name.replace("_", "-")
        table[name] = Setting(
            name=name,
            form=extra["form"] or _FORMS[get_origin(plain) or plain],
            default=default,
            meaning=meta.description,
            group=extra["group"],
            choices=extra["choices"],
            low=extra["low"],
            high=extra["high"],
            zero=extra["zero"],
            aliases=extra["aliases"],
        )
    return table


SETTINGS: dict[str, Setting] = _table()
"""All settings by etcd's flag name, in the order of the model."""

COMMAND_NAMES = ("config", "config-file", "set", "debug", "version", "help")
"""Flags of ``serve`` that are not settings."""


COMMAND_SWITCHES = ("debug", "version", "help")
"""The subset of those flags that take no value."""


def known_names() -> list[str]:
    """Return all known flag names, including those without effect."""
    return [
        *SETTINGS,
        *COMMAND_NAMES,
        *foreign.FLAGS,
        *foreign.RENAMED,
        *foreign.GATED,
        *foreign.REMOVED,
    ]


def is_switch(name: str) -> bool:
    """True if the flag can be given without a value."""
    name = foreign.RENAMED.get(name, name)
    if name in COMMAND_SWITCHES:
        return True
    if name in SETTINGS:
        return SETTINGS[name].form is Form.BOOLEAN
    other = foreign.FLAGS.get(name)
    return name in foreign.GATED if other is None else other.switch


def similar_name(name: str, prefix: str = "") -> str:
    """Return a hint "did you mean ...?" for an unknown name, or ""."""
    good = [*SETTINGS, *COMMAND_NAMES]
    close = get_close_matches(name.lower().replace("_", "-"), good, n=2, cutoff=0.7)
    if not close:
        return ""
    return f"; did you mean {' or '.join(prefix + match for match in close)}?"
