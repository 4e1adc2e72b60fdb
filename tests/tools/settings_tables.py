"""Generates the settings tables in ``docs/configuration.md``.

Run ``python -m tests.tools.settings_tables docs/configuration.md`` to update them.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from itertools import groupby
from pathlib import Path

from revstore_server.config import unsupported
from revstore_server.config.flags import SETTINGS
from revstore_server.config.formats import Format

BEGIN = "<!-- settings: begin (generated) -->"
END = "<!-- settings: end -->"

_TYPES = {Format.RETENTION: "duration, hours or revisions"}


def _tables() -> Iterator[str]:
    for group, names in groupby(SETTINGS, key=lambda name: SETTINGS[name].group):
        yield _heading(group, "setting", "type", "default", "meaning")
        for name in names:
            setting = SETTINGS[name]
            kind = _TYPES.get(setting.syntax, setting.syntax)
            default = _code(setting.default_text())
            yield _row(_code(name), kind, default, setting.help_text())
    yield _heading("Ignored etcd flags", "flag", "ignored", "other values", "reason")
    for name, flag in unsupported.FLAGS.items():
        silent = ", ".join(map(_code, flag.silent))
        severity = "error" if flag.fatal else "warning"
        yield _row(_code(name), silent, severity, flag.reason)
    yield _heading("Feature gates", "feature", "effect")
    for name, reason in unsupported.GATES.items():
        yield _row(_code(name), f"no effect: {reason}" if reason else "supported")
    yield _heading("Old names", "old flag", "new setting")
    for old, new in unsupported.RENAMED.items():
        yield _row(_code(old), _code(new))
    for old, gate in unsupported.GATED.items():
        yield _row(_code(old), _code(f"feature-gates={gate}=true"))


def _heading(title: str, *columns: str) -> str:
    return f"\n### {title}\n\n{_row(*columns)}{'|---' * len(columns)}|\n"


def _code(text: str) -> str:
    return f"`{text}`" if text else "empty"


def _row(*cells: str) -> str:
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |\n"


def update_tables(page: str) -> str:
    """Return the page with its tables regenerated."""
    before, begin, rest = page.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"the page needs the markers {BEGIN!r} and {END!r}")
    return f"{before}{BEGIN}\n{''.join(_tables())}\n{END}{after}"


def main(arguments: Sequence[str]) -> int:
    """Update the page at the given path."""
    path = Path(arguments[0])
    path.write_text(update_tables(path.read_text("utf-8")), "utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
