"""Values and their changes as text that people can read.

The functions block and are thread-safe. Their text is not escaped: pass it through
``escape`` for a terminal.
"""

from __future__ import annotations

import atexit
import functools
import threading
from typing import NamedTuple

from revstore.cli import output
from revstore.hookspecs import ProposedWrite
from revstore.interfaces.plugin_tools import escape
from revstore.plugin.renderers import find_renderers
from revstore_commands.ctl.renderers import Outcome, Renderers, to_text

CHARACTERS_MAX = 2 << 20
LINES_MAX = 50_000
HIDDEN_NAMES_MAX = 20
_LOADING = threading.Lock()


class Rendered(NamedTuple):
    text: str
    format: str
    """The layers from the outside in, such as "json", "gzip, json" or "hex"."""
    is_cut: bool
    has_hidden: bool
    """True if ``reveal`` would show more."""


def render(key: bytes, value: bytes, *, reveal: bool = False) -> Rendered | None:
    """Return a value as text of a bounded size, or None if no renderer knows it."""
    return try_render(key, value, reveal=reveal)[0]


def try_render(
    key: bytes, value: bytes, *, reveal: bool = False
) -> tuple[Rendered | None, bool]:
    """Return the result of ``render``, and True if a renderer failed on the value."""
    outcome = _render(key, value, reveal)
    if not outcome.formats:
        return None, outcome.has_failed
    text = _cut(outcome.text)
    is_cut = outcome.is_cut or len(text) < len(outcome.text)
    shown = Rendered(text, ", ".join(outcome.formats), is_cut, bool(outcome.hidden))
    return shown, outcome.has_failed


def may_be_secret(key: bytes, value: bytes) -> bool:
    """Return True if a value has a renderer's secret marker. This renders nothing."""
    return _renderers().may_be_secret(key, value)


def check_writes(writes: list[ProposedWrite]) -> list[tuple[bytes, str]]:
    """Return each objection of a renderer, with the key that it is about."""
    check = _renderers().check
    return [(write.key, reason) for write in writes for reason in check(write)]


def diff_values(
    old: bytes, new: bytes, *, key: bytes = b"", reveal: bool = False
) -> list[str] | None:
    """Return a unified diff of the rendered values, or None if one stays binary.

    The diff has no file header. Notes in parentheses follow it, one to a line, for
    changes that it cannot show.
    """
    from revstore_commands.ctl.line_diff import (
        diff_texts,  # RapidFuzz takes 30 ms to load.
    )

    texts = to_text(old), to_text(new)
    before, after = _render(key, old, reveal), _render(key, new, reveal)
    if not all(
        o.formats or t is not None for o, t in zip((before, after), texts, strict=True)
    ):
        return None
    notes = _hidden_changes(before, after) if old and new else []
    lines = diff_texts(before.text, after.text)
    # The stored texts show a change of white space, or a syntax error, more clearly.
    is_clearer = not lines or bool(
        old and new and not (before.formats and after.formats)
    )
    if is_clearer and not (before.hidden or after.hidden or None in texts):
        lines = diff_texts(old.decode(), new.decode())
    whole = "\n".join(lines)
    if len(shown := _cut(whole)) < len(whole):
        lines = shown.removesuffix("\n").split("\n")
        notes.append("(the diff is cut here)")
    elif before.is_cut or after.is_cut:
        notes.append("(only the start of the value is compared)")
    elif old != new and not (lines or notes):
        notes.append("(the bytes changed, but not the rendered text)")
    return lines + notes


def _hidden_changes(old: Outcome, new: Outcome) -> list[str]:
    names = old.hidden | new.hidden
    changed = [name for name in names if old.hidden.get(name) != new.hidden.get(name)]
    notes = [f"(hidden, and changed: {name[:300]})" for name in changed]
    if (rest := len(notes) - HIDDEN_NAMES_MAX) > 0:
        notes[HIDDEN_NAMES_MAX:] = [f"(hidden, and changed: {rest:,} more)"]
    return [note.replace("\n", " ") for note in notes]


def _cut(text: str) -> str:
    return "\n".join(text[:CHARACTERS_MAX].split("\n", LINES_MAX)[:LINES_MAX])


def _render(key: bytes, value: bytes, reveal: bool) -> Outcome:
    return _renderers().render(key, value, reveal) if value else Outcome()


def _renderers() -> Renderers:
    with _LOADING:
        return _installed()


@functools.cache
def _installed() -> Renderers:
    plugins, problems = find_renderers()
    output.warn(*map(escape, problems))
    renderers = Renderers(plugins, lambda text: output.warn(escape(text)))
    atexit.register(renderers.process.close)
    return renderers
