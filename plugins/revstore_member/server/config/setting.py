"""The description of one setting, for the server's own flags and its features'."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, TypeVar

from revstore.common.suggest import did_you_mean
from revstore_member.server.config.formats import Format, format_value

T = TypeVar("T")

_DEFAULT_FORMATS: dict[type, Format] = {
    str: Format.TEXT,
    int: Format.INTEGER,
    bool: Format.BOOLEAN,
    float: Format.DURATION,
    tuple: Format.LIST,
}
_QUOTES = ('"', "'", "\u2019", "\u201d")
_UNIT_HINTS = {
    Format.SIZE: "a bare number is bytes, so add a unit, as in 8MiB or 8GiB",
    Format.MILLISECONDS: "a bare number is milliseconds, so add a unit, as in 1s",
    Format.SECONDS: "a bare number is seconds, so add a unit, as in 5m",
    Format.YEARS: "a bare number is years, so add a unit, as in 365d",
    Format.DURATION: "a bare number in YAML is nanoseconds, so add a unit, as in 5s",
}


class Protection(StrEnum):
    """How a setting protects a server, which then must not ignore it (``ignored``)."""

    RESTRICTION = "allows more when it is empty"
    KEY_PAIR = "is half of a certificate and its key"
    PLUGINS = "names plugins, each of which may protect"
    WHEN_ON = "is a switch that protects when it is true"
    WHEN_OFF = "is a switch that protects when it is false"


@dataclass(frozen=True, repr=False)
class Setting:
    """A flag's type, default and description."""

    group: str
    default: Any
    description: str
    syntax: Format
    choices: tuple[str, ...] = ()
    aliases: Mapping[str, str] = field(default_factory=dict)
    """Alternative spellings for the choices."""
    low: float | None = None
    high: float | None = None
    zero: bool = False
    """If true, 0 selects the default."""
    usual: tuple[float, float] = (0, math.inf)
    """Positive values outside this range probably lack a unit, and cause a warning."""
    protection: Protection | None = None
    is_secret: bool = False
    """True if the value may contain a password, and must never be printed or logged."""
    applies_beside_file: bool = False
    """True if its flag and variable count beside ``--config-file``, unlike etcd's."""

    @property
    def guards(self) -> bool:
        """True if a slip that loses the value must stop the start."""
        return self.group == SECURITY.title or self.protection is not None

    @property
    def is_restriction(self) -> bool:
        """True if an empty value allows more."""
        return self.protection is Protection.RESTRICTION

    @property
    def format(self) -> Format:
        """The plain format, whose values stay valid when ``syntax`` accepts more."""
        return self.syntax.plain

    def validate(self, value: Any) -> Any:
        """Return the normalized value, or raise ValueError if it is not allowed."""
        if self.zero and value == 0:
            return self.default
        if self.choices:
            word = value.strip().lower()
            canonical = self.aliases.get(word, word)
            for choice in self.choices:
                if choice.lower() == canonical:
                    return choice
            allowed = ", ".join(repr(choice) for choice in self.choices if choice)
            # Only for a typo: a choice that merely looks similar can mean the opposite.
            hint = did_you_mean(value, self.choices, cutoff=0.8)
            raise ValueError(f"{value!r} is not one of {allowed}{hint}")
        if self.low is not None and value < self.low:
            raise ValueError(f"must be at least {format_value(self.syntax, self.low)}")
        if self.high is not None and value > self.high:
            raise ValueError(f"must be at most {format_value(self.syntax, self.high)}")
        return value

    def doubt(self, value: Any) -> str:
        """Return the reason why a valid value is probably a mistake, if any."""
        if self.syntax in (Format.TEXT, Format.PATH, Format.OUTPUT):
            if value != value.strip():
                return "begins or ends with white space, which is part of the value"
            if value.endswith(_QUOTES):
                return "ends with a quotation mark, which is part of the value"
        elif self.syntax in _UNIT_HINTS and value > 0:
            low, high = self.usual
            if self.syntax is Format.DURATION:
                low = low or 0.001
            if not low <= value <= high:
                text = format_value(self.syntax, value)
                size = "small" if value < low else "large"
                return f"of {text} is unusually {size}; {_UNIT_HINTS[self.syntax]}"
        return ""

    def default_text(self) -> str:
        """Return the default in flag syntax."""
        return format_value(self.syntax, self.default)

    def help_text(self) -> str:
        """Return the description, followed by the choices and the meaning of 0."""
        text = self.description
        if self.choices:
            text += f" One of {', '.join(filter(None, self.choices))}."
        return f"{text} 0 means the default." if self.zero else text


class Group:
    """A section of the help text."""

    def __init__(self, title: str) -> None:
        self.title = title

    def setting(
        self, default: Any, description: str, fmt: Format | None = None, **details: Any
    ) -> Setting:
        """Describe a setting in this section; ``details`` are ``Setting``'s fields."""
        fmt = fmt or _DEFAULT_FORMATS[type(default)]
        return Setting(self.title, default, description, fmt, **details)

    def __call__(
        self, default: T, description: str, fmt: Format | None = None, **details: Any
    ) -> T:
        """Like ``setting``, as a field of ``ServerConfig``."""
        setting = self.setting(default, description, fmt, **details)
        return field(default_factory=lambda: default, metadata={"setting": setting})

    def path(self, description: str, **details: Any) -> str:
        return self("", description, Format.PATH, **details)


PLUGINS = Group("Plugins and profile")
MEMBER = Group("Member and data")
CLUSTER = Group("Cluster")
RESTORE = Group("Restoring at startup")
CLIENTS = Group("Clients and requests")
STORE = Group("Store, compaction and checks")
SECURITY = Group("Security")
LOGS = Group("Logs and metrics")
