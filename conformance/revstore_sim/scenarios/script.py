"""Reads and writes scenario files; see docs/design/raft-scenarios.md for the format."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable
from itertools import islice
from pathlib import Path

import msgspec

from revstore.errors import RevstoreError

SEPARATOR = "----"
_ARGUMENT = re.compile(r"([^\s=()]+)(=(?:\(([^)]*)\)|(\S*)))?")


class ScriptError(Exception):
    """The scenario file is malformed."""


class CommandError(RevstoreError):
    """A command was rejected; the message becomes part of the transcript."""


class Directive(msgspec.Struct):
    """A command with its input and expected output."""

    line: int
    """Line number of the command."""
    leading_lines: list[str]
    """Blank lines and comments before the command."""
    header: list[str]
    command: str
    arguments: list[tuple[str, list[str]]]
    """Keys in order; a key without "=" has no values."""
    input: list[str]
    expected: list[str]

    def positional(self, count: int = 0) -> list[str]:
        """Return the keys without values, requiring exactly ``count`` if given."""
        keys = [key for key, values in self.arguments if not values]
        if count and len(keys) != count:
            raise ScriptError(f"{self.command} takes {count} arguments")
        return keys

    def nodes(self) -> list[int]:
        return [int(key) for key in self.positional() if key.isdecimal()]

    def node(self) -> int:
        if not self.nodes():
            raise ScriptError(f"{self.command} requires a member ID")
        return self.nodes()[0]

    def values(self, name: str) -> list[str]:
        return [v for key, values in self.arguments if key == name for v in values]

    def ids(self, name: str) -> tuple[int, ...]:
        return tuple(int(value) for value in self.values(name) if value != "zero")

    def value(self, name: str, default: str | None = None) -> str:
        if values := self.values(name):
            return values[-1]
        if default is None:
            raise ScriptError(f"{self.command} requires {name}=")
        return default

    def flag(self, name: str, default: str | None = "false") -> bool:
        """Parse a boolean the way Go does."""
        text = self.value(name, default)
        if text in ("1", "t", "T", "true", "TRUE", "True"):
            return True
        if text in ("0", "f", "F", "false", "FALSE", "False"):
            return False
        raise CommandError(f"{text!r} is not a boolean")

    def unknown_keys(self, *known: str) -> list[str]:
        return [key for key, values in self.arguments if values and key not in known]


def parse_arguments(text: str) -> list[tuple[str, list[str]]]:
    """Parse ``a b=c d=(e, f)`` as keys and values."""
    out: list[tuple[str, list[str]]] = []
    for match in _ARGUMENT.finditer(text):
        key, assignment, value_list, value = match.groups()
        if assignment is None:
            out.append((key, []))
        elif value_list is not None:
            out.append((key, [p for p in re.split(r"[,\s]+", value_list) if p]))
        else:
            out.append((key, [value]))
    return out


def parse(text: str) -> tuple[list[Directive], list[str]]:
    """Return a file's directives and the lines after the last one."""
    lines = deque(text.splitlines())
    line_count = len(lines)

    def take_until(stop: Callable[[str], bool]) -> list[str]:
        taken = []
        while lines and not stop(lines[0]):
            taken.append(lines.popleft())
        return taken

    directives: list[Directive] = []
    while True:
        leading = take_until(lambda line: bool(line.strip()) and line[0] != "#")
        if not lines:
            return directives, leading
        number = line_count - len(lines) + 1
        header = [lines.popleft()]
        while lines and header[-1].endswith("\\"):
            header.append(lines.popleft())
        input = take_until(lambda line: line == SEPARATOR)
        if not lines:
            raise ScriptError(f"line {number}: no {SEPARATOR} after {header[0]!r}")
        lines.popleft()
        if lines and lines[0] == SEPARATOR:
            lines.popleft()
            expected = take_until(lambda _: list(islice(lines, 2)) == [SEPARATOR] * 2)
            take_until(lambda line: line != SEPARATOR)
        else:
            expected = take_until(lambda line: not line.strip())
        joined = " ".join(line.rstrip("\\") for line in header)
        (command, _), *arguments = parse_arguments(joined)
        directives.append(
            Directive(number, leading, header, command, arguments, input, expected)
        )


def write(path: Path, directives: list[Directive], trailing_lines: list[str]) -> None:
    """Write the directives, with ``expected`` as their output."""
    out: list[str] = []
    for directive in directives:
        out += directive.leading_lines + directive.header + directive.input
        out.append(SEPARATOR)
        if any(not line.strip() for line in directive.expected):
            out += [SEPARATOR, *directive.expected, SEPARATOR, SEPARATOR]
        else:
            out += directive.expected
    path.write_text("\n".join([*out, *trailing_lines]) + "\n")
