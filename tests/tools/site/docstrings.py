"""Turns the numbered clauses of the docstrings into reStructuredText."""

import re

CLAUSE = re.compile(r"^([A-Z]+-\d+) +(.*(?:\n +\S.*)*)", re.MULTILINE)


def to_rst(docstring):
    """Make a definition of each numbered clause."""
    return CLAUSE.sub(lambda m: f"{m[1]}\n    {' '.join(m[2].split())}\n", docstring)
