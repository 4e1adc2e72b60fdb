"""Parses YAML as etcd does; see ``docs/design/settings.md``.

PyYAML supplies the events. Its own loader is not used, because it retypes scalars and
treats merge keys and repeated anchors differently from Go's library.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import yaml

from revstore.common.text_files import paste_hint
from revstore.errors import ConfigError
from revstore_member.server.config.limits import FileSize, LimitError

DEPTH_MAX = 64
_NULLS = ("", "~", "null", "Null", "NULL")
_TAG = "tag:yaml.org,2002:"


@dataclass
class Node:
    """A YAML value. Scalars stay text, since only the setting knows their type."""

    value: str | list[Node] | dict[str, Entry] | None
    is_plain: bool = False
    """True for a scalar without quotes or a tag."""
    is_reused: bool = False
    """True if an alias refers to this node."""
    overridden: list[tuple[str, Entry]] = field(default_factory=list)
    """A mapping's keys that a repeated key or a merge key has replaced."""

    @cached_property
    def height(self) -> int:
        """The number of levels below this node."""
        if isinstance(self.value, dict):
            children = [entry.node for entry in self.value.values()]
        else:
            children = self.value if isinstance(self.value, list) else []
        return max((child.height + 1 for child in children), default=0)


@dataclass(frozen=True)
class Entry:
    """A mapping's value, with the line of its key."""

    line: int
    node: Node
    is_alias: bool = False


def parse_yaml(text: str, source: str) -> tuple[list[Node], list[str]]:
    """Return the documents, and warnings about the text that has no effect.

    Only the first document must be valid, because etcd reads no other.

    Raises:
        ConfigError: the text is not YAML, or exceeds a limit.
    """
    size = FileSize(source)
    # The parser compares all directives with each other before its first event.
    size.add(text.count("%TAG"), 0)
    # Go's parser is a port of libyaml. Both accept tabs where the Python one does not.
    loader = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
    composer = _Composer(yaml.parse(text, loader), source, size)
    try:
        return composer.documents(), composer.warnings
    except yaml.YAMLError as exc:
        raise ConfigError(f"{source} is not valid YAML: {_explain(exc, text)}") from exc


class _Composer:
    def __init__(self, events: Iterator[Any], source: str, size: FileSize) -> None:
        self._events = events
        self._source = source
        self._size = size
        self._anchors: dict[str, tuple[Node, int, int]] = {}
        """Each anchor's node, with its numbers of values and characters."""
        self.warnings: list[str] = []

    def documents(self) -> list[Node]:
        roots: list[Node] = []
        try:
            next(self._events)
            while isinstance(next(self._events), yaml.DocumentStartEvent):
                roots.append(self._node(next(self._events), 0))
                next(self._events)
            has_more = any(root.value for root in roots[1:])
        except (yaml.YAMLError, ConfigError) as exc:
            if not roots or isinstance(exc, LimitError):
                raise
            has_more = True
        if has_more:
            self.warnings.append(
                f"{self._source}: ignoring everything after the first YAML document"
            )
        return roots or [Node(None)]

    def _node(self, event: Any, depth: int) -> Node:
        size = self._size
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise self._error(event, f"*{event.anchor} has no anchor before it")
            node, values, characters = self._anchors[event.anchor]
            self._check_depth(event, depth + node.height)
            size.add(values, characters)
            node.is_reused = True
            return node
        self._check_depth(event, depth)
        values, characters = size.values, size.characters
        # A directive can make a short tag stand for a long one.
        size.add_value((event.tag or "") + getattr(event, "value", ""))
        self._anchors.pop(event.anchor, None)  # A value cannot contain itself.
        if isinstance(event, yaml.ScalarEvent):
            node = self._scalar(event)
        elif isinstance(event, yaml.SequenceStartEvent):
            node = Node([self._node(item, depth + 1) for item in self._children()])
        else:
            node = self._mapping(depth + 1)
        if event.anchor:
            values, characters = size.values - values, size.characters - characters
            self._anchors[event.anchor] = node, values, characters
        return node

    def _check_depth(self, event: Any, depth: int) -> None:
        if depth > DEPTH_MAX:
            raise LimitError(
                f"{self._source}:{event.start_mark.line + 1}: the values are nested too "
                f"deeply; the limit is {DEPTH_MAX} levels"
            )

    def _children(self) -> Iterator[Any]:
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            yield event

    def _scalar(self, event: Any) -> Node:
        is_plain = not event.style and not event.tag
        if event.tag == f"{_TAG}null" or (is_plain and event.value in _NULLS):
            return Node(None)
        if event.tag != f"{_TAG}binary":
            return Node(event.value, is_plain)
        try:
            return Node(base64.b64decode(event.value).decode())
        except ValueError:
            raise self._error(event, "!!binary needs UTF-8 text in base64") from None

    def _mapping(self, depth: int) -> Node:
        entries: dict[str, Entry] = {}
        overridden: list[tuple[str, Entry]] = []
        written: set[str] = set()
        for event in self._children():
            key = self._node(event, depth)
            self._size.add(-1, 0)  # A key is not a value.
            values_before = self._size.values
            value_event = next(self._events)
            node = self._node(value_event, depth)
            line = event.start_mark.line + 1
            if not isinstance(key.value, str):
                raise self._error(event, "a key must be text")
            # The key is a part of the name of each value below it.
            below = self._size.values - values_before - 1
            self._size.add(0, below * len(key.value))
            tag = getattr(event, "tag", None)
            is_merge = key.value == "<<" and (key.is_plain or tag == f"{_TAG}merge")
            is_alias = isinstance(value_event, yaml.AliasEvent)
            added = {key.value: Entry(line, node, is_alias)}
            if is_merge:
                added = self._merged(event, node)
            # In etcd, a merge key also overrides the keys that are written above it.
            for name in sorted(written.intersection(added)):
                if not _is_same(entries[name].node, added[name].node):
                    overridden.append((name, entries[name]))
                    self.warnings.append(
                        f"{self._source}:{entries[name].line}: {name} is overridden by "
                        f"{'the merge key on ' if is_merge else ''}line {line}"
                    )
            entries |= added
            if is_merge:
                written.difference_update(added)
            else:
                written.add(key.value)
        return Node(entries, overridden=overridden)

    def _merged(self, event: Any, node: Node) -> dict[str, Entry]:
        """Return a merge key's entries; in a list of mappings, the first one wins."""
        entries: dict[str, Entry] = {}
        for part in node.value if isinstance(node.value, list) else [node]:
            if not isinstance(part.value, dict):
                raise self._error(event, "<< needs a mapping or a list of mappings")
            entries = part.value | entries
        return entries

    def _error(self, event: Any, reason: str) -> ConfigError:
        line = event.start_mark.line + 1
        return ConfigError(f"{self._source} is not valid YAML: line {line}: {reason}")


def _is_same(first: Node, second: Node) -> bool:
    is_scalar = isinstance(first.value, str | None)
    return first is second or (is_scalar and first.value == second.value)


def _explain(error: yaml.YAMLError, text: str) -> str:
    if not isinstance(error, yaml.MarkedYAMLError) or error.problem_mark is None:
        return str(error).partition("\n")[0]
    lines = text.removesuffix("\n").split("\n")
    index = min(error.problem_mark.line, len(lines) - 1)
    hint = paste_hint(text)
    if lines[index].lstrip(" ").startswith("\t"):
        hint = "; indent with spaces, not tabs"
    elif "escape" in str(error.problem) or "hexdecimal" in str(error.problem):
        hint = "; put a value with backslashes in single quotes"
    return f"line {index + 1}: {error.problem}{hint}"
