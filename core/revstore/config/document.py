"""Generator of the settings tables in ``docs/configuration.md``.

``python -m revstore.config.document docs/configuration.md`` updates the tables. A test
fails if they are outdated.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from itertools import groupby
from pathlib import Path

from revstore.config import foreign
from revstore.config.forms import Form
from revstore.config.settings import SETTINGS, Setting

BEGIN = "<!-- settings: begin (generated) -->"
END = "<!-- settings: end -->"

_TYPES = {Form.DURATION: "duration", Form.RETENTION: "duration, hours or revisions"}


def settings_text() -> str:
    """Return all settings as Markdown, one table per group."""
    parts = []
    for group, settings in groupby(
        SETTINGS.values(), key=lambda setting: setting.group
    ):
        parts += [f"### {group}", ""]
        parts += ["| setting | type | default | meaning |", "|---|---|---|---|"]
        parts += [_row(setting) for setting in settings]
        parts.append("")
    parts += ["### etcd flags without effect", ""]
    parts += ["| flag | ignored | other values | reason |", "|---|---|---|---|"]
    parts += [_foreign_row(name, flag) for name, flag in foreign.FLAGS.items()]
    parts += ["", "### Feature gates", ""]
    parts += ["| feature | effect |", "|---|---|"]
    parts += [
        f"| `{name}` | {f'no effect: {reason}' if reason else 'supported'} |"
        for name, reason in foreign.GATES.items()
    ]
    parts += ["", "### Old names", ""]
    parts += ["| old flag | new setting |", "|---|---|"]
    parts += [f"| `{old}` | `{new}` |" for old, new in foreign.RENAMED.items()]
    parts += [
        f"| `{old}` | `feature-gates={gate}=true` |"
        for old, gate in foreign.GATED.items()
    ]
    return "\n".join(parts)


def _row(setting: Setting) -> str:
    default = setting.default_text()
    meaning = setting.full_meaning().replace("|", "\\|")
    form = _TYPES.get(setting.form, setting.form.value)
    shown = f"`{default}`" if default else "empty"
    return f"| `{setting.name}` | {form} | {shown} | {meaning} |"


def _foreign_row(name: str, flag: foreign.ForeignFlag) -> str:
    silent = ", ".join(f"`{value}`" if value else "empty" for value in flag.silent)
    other = "error" if flag.refused else "warning"
    return f"| `{name}` | {silent} | {other} | {flag.reason} |"


def with_settings(page: str) -> str:
    """Return the page with updated tables.

    Raises:
        ValueError: the page lacks a marker.
    """
    before, begin, rest = page.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"the page needs the markers {BEGIN!r} and {END!r}")
    return f"{before}{BEGIN}\n\n{settings_text()}\n\n{END}{after}"


def main(arguments: Sequence[str]) -> int:
    """Update the page at the given path."""
    path = Path(arguments[0])
    path.write_text(with_settings(path.read_text("utf-8")), "utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
