"""Helpers for tests that compare a decision function with its table."""

from itertools import product


def switches(count):
    """Return every combination of this many booleans."""
    return list(product((False, True), repeat=count))


def first_match(*rows):
    """Return the outcome of the first ``(condition, outcome)`` whose condition holds."""
    return next(outcome for condition, outcome in rows if condition)
