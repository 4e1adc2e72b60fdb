"""Turns the plain-text layouts of the docstrings into reStructuredText."""

import re
from textwrap import indent

from revstore import errors

CLAUSE = re.compile(r"^([A-Z]+-\d+) +(.*(?:\n +\S.*)*)", re.MULTILINE)
TREE = re.compile(r"^\S.*(?:\n[├│└].*)+", re.MULTILINE)


def to_rst(docstring):
    """Make a definition of each numbered clause, and a text block of a drawn tree."""
    text = CLAUSE.sub(lambda m: f"{m[1]}\n    {' '.join(m[2].split())}\n", docstring)
    return TREE.sub(lambda m: f".. code-block:: text\n\n{indent(m[0], '    ')}", text)


def list_api_errors():
    """Return the lines of a table of the error constants, which have no docstrings."""
    rows = [("constant", "code", "message")] + [
        (f"``{name}``", error.code.name, f"``{error.message}``")
        for name, error in vars(errors).items()
        if isinstance(error, errors.ApiError)
    ]
    lines = ["", ".. list-table::", "   :header-rows: 1", ""]
    for name, code, message in rows:
        lines += [f"   * - {name}", f"     - {code}", f"     - {message}"]
    return [*lines, ""]
