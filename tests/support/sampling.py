"""The markers ``long`` and ``sample``, which leave costly tests to ``--long``."""

from __future__ import annotations

from fnmatch import fnmatchcase

import pytest

NEEDS_LONG = pytest.mark.skip(reason="needs --long")


def mark_cases(cases: list[pytest.Function], long_run: bool) -> None:
    """Skip a test's cases that need ``--long``, and make the soak run all of those."""
    sample = _sample(cases)
    for case in cases:
        needs_long = case not in sample or case.get_closest_marker("long")
        if needs_long or "long_run" in case.fixturenames:
            case.add_marker("soak")
        if needs_long and not long_run:
            case.add_marker(NEEDS_LONG)


def _sample(cases: list[pytest.Function]) -> set[pytest.Function]:
    """Return the cases that the marker ``sample`` selects, or all without one."""
    marker = cases[0].get_closest_marker("sample")
    if marker is None:
        return set(cases)
    return _select(cases, *marker.args, **marker.kwargs)


def _select(
    cases: list[pytest.Function], *patterns: str, every: int | None = None
) -> set[pytest.Function]:
    selected = set(cases[::every] if every else ())
    for pattern in patterns:
        matches = [case for case in cases if fnmatchcase(case.callspec.id, pattern)]
        # A renamed case must not leave CI without its sample.
        if not matches:
            raise ValueError(f"{cases[0].originalname} has no case {pattern!r}")
        selected.update(matches)
    if not selected:
        raise ValueError(f"{cases[0].originalname} has an empty sample")
    return selected
