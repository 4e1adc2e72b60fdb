"""Finds out what the keys of an etcd file that have no effect were meant to set."""

from __future__ import annotations

from collections.abc import Iterator

from revstore.common.suggest import close_matches
from revstore_member.server.config.all_flags import known_flags
from revstore_member.server.config.ignored import is_protection, letters, meant_setting
from revstore_member.server.config.yaml_tree import Entry, Node

KeyPath = tuple[str, ...]

_SECTIONS = ("clienttransportsecurity", "peertransportsecurity")
_DISCOVERY_SECTIONS = (("client", "secure"), ("client", "auth"))
_SECTION_SIMILARITY_MIN = 0.85


def security_values(
    path: KeyPath, entry: Entry
) -> Iterator[tuple[KeyPath, int, str, str]]:
    """Yield the path, line, setting and text of each security value at or below a key.

    The setting is empty if it is unknown, and only its section shows what it is for.
    """
    for keys, line, text in _leaves(path, entry, set()):
        name = meant_setting(_as_flag(keys))
        if is_protection(name):
            yield keys, line, name, text
        elif _is_in_security_section(keys) and keys[-1] not in known_flags():
            yield keys, line, "", text


def holds_anchor(path: KeyPath, entry: Entry) -> bool:
    """Return whether a key exists only so that other keys can refer to its value."""
    is_anchor = entry.node.is_reused and not entry.is_alias
    return is_anchor and not _is_in_security_section(path)


def _leaves(
    path: KeyPath, entry: Entry, seen: set[int]
) -> Iterator[tuple[KeyPath, int, str]]:
    node = entry.node
    if holds_anchor(path, entry) or node.value is None:
        return
    if isinstance(node.value, str):
        yield path, entry.line, node.value
        return
    # Aliases can make a small file a huge tree.
    if id(node) in seen:
        return
    seen.add(id(node))
    if isinstance(node.value, dict):
        for key, child in node.value.items():
            yield from _leaves((*path, key), child, seen)
        return
    if texts := [item.value for item in node.value if isinstance(item.value, str)]:
        yield path, entry.line, ",".join(texts)
    for item in filter(_is_collection, node.value):
        yield from _leaves(path, Entry(entry.line, item), seen)


def _is_collection(node: Node) -> bool:
    return isinstance(node.value, list | dict)


def _as_flag(path: KeyPath) -> str:
    """Return the last key, with the prefix that its parents imply."""
    parents, key = letters("".join(path[:-1])), letters(path[-1])
    for prefix in ("peer", "discovery"):
        if prefix in parents:
            return prefix + key.removeprefix(prefix)
    return key


def _is_in_security_section(path: KeyPath) -> bool:
    """Return whether a path leads through such a section, even a misspelled one."""
    if path[0] == "discovery-config" and path[1:3] in _DISCOVERY_SECTIONS:
        return True
    return any(
        close_matches(letters(key), _SECTIONS, cutoff=_SECTION_SIMILARITY_MIN)
        for key in path
    )
