"""Limits on what a configuration file expands to; see ``docs/reference/limits.md``."""

from __future__ import annotations

from revstore.errors import ConfigError

VALUES_MAX = 10_000
CHARACTERS_MAX = 4 << 20
VALUE_CHARACTERS_MAX = 128 << 10
"""Linux has the same limit for a flag or a variable."""


class LimitError(ConfigError):
    """A configuration file exceeds a limit."""


class FileSize:
    """Measures a file as if every value were written out, with its whole name.

    An alias repeats its anchor's values, and a message about a value repeats the keys
    above it. Either would let a small file take gigabytes. Methods raise LimitError.
    """

    def __init__(self, source: str) -> None:
        self._source = source
        self.values = 0
        """The scalars, lists and mappings, without the keys."""
        self.characters = 0

    def add(self, values: int, characters: int) -> None:
        self.values += values
        self.characters += characters
        if self.values > VALUES_MAX:
            raise self._too_large(f"{VALUES_MAX:,} values, counting every repetition")
        if self.characters > CHARACTERS_MAX:
            raise self._too_large(
                f"{CHARACTERS_MAX:,} characters, counting every repetition"
            )

    def add_value(self, text: str) -> None:
        """Count a scalar, or a list or mapping without its content."""
        if len(text) > VALUE_CHARACTERS_MAX:
            raise self._too_large(f"{VALUE_CHARACTERS_MAX:,} characters in one value")
        self.add(1, len(text))

    def add_parsed(self, value: object, name_length: int = 0) -> None:
        """Count nested dictionaries and lists."""
        self.add_value(value if isinstance(value, str) else "")
        self.add(0, name_length)
        if isinstance(value, dict):
            for key, item in value.items():
                self.add_parsed(item, name_length + len(key))
        elif isinstance(value, list):
            for item in value:
                self.add_parsed(item, name_length)
        elif isinstance(value, int) and value.bit_length() > 64:
            raise self._too_large("64 bits in one integer")

    def _too_large(self, limit: str) -> LimitError:
        return LimitError(f"{self._source} is too large: the limit is {limit}")
