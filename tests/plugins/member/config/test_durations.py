"""Durations in Go's syntax."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore.common.durations import (
    format_duration,
    format_seconds,
    parse_duration,
    parse_seconds,
)

NANOSECONDS = st.integers(min_value=-(2**63), max_value=2**63 - 1)


@given(NANOSECONDS)
def test_durations_round_trip(nanoseconds: int) -> None:
    """Go-formatted durations parse to the same number of nanoseconds."""
    assert parse_duration(format_duration(nanoseconds)) == nanoseconds


@given(st.integers(min_value=0, max_value=10**7))
def test_short_format_round_trips(milliseconds: int) -> None:
    """The short format used in docs and listings can be parsed."""
    seconds = milliseconds / 1000
    assert parse_seconds(format_seconds(seconds)) == seconds


@pytest.mark.parametrize(
    ("text", "nanoseconds"),
    [
        ("0", 0),
        ("0s", 0),
        ("5s", 5_000_000_000),
        ("100ms", 100_000_000),
        ("1h30m", 5_400_000_000_000),
        ("1.5h", 5_400_000_000_000),
        (".5s", 500_000_000),
        ("2.s", 2_000_000_000),
        ("-1m", -60_000_000_000),
        ("+1us", 1000),
        ("1\u00b5s", 1000),
        ("1\u03bcs", 1000),
        ("1h1h", 7_200_000_000_000),
        ("9223372036854775807ns", 2**63 - 1),
    ],
)
def test_go_syntax(text: str, nanoseconds: int) -> None:
    """Signs, fractions, multiple units and a bare zero are parsed as in Go."""
    assert parse_duration(text) == nanoseconds


@pytest.mark.parametrize(
    "text",
    ["", "5", "s", "5 5s", "1x", "1h30", "1ms1", "--1s", "1e3s", "\u0665s", "1.2.3s"],
)
def test_invalid_duration_error_has_example(text: str) -> None:
    """Invalid input raises an error that shows a valid example."""
    with pytest.raises(ValueError, match="for example 100ms, 5s or 1h30m"):
        parse_duration(text)


@pytest.mark.parametrize("text", ["6M", "1y6M", "1 year 6m", "6M15d", "1m 2 weeks"])
def test_months_are_not_taken_for_minutes(text: str) -> None:
    """A retention of 1y6M would otherwise be half a year too short."""
    with pytest.raises(ValueError, match="ambiguous"):
        parse_duration(text)
    assert parse_duration("1y6min") == parse_duration("1Y0H6M") == 31_536_360 * 10**9


def test_rejects_overflow() -> None:
    """A duration has to fit in 64 bits of nanoseconds."""
    with pytest.raises(ValueError, match="too long"):
        parse_duration("9223372036854775808ns")


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (7200, "2h"),
        (5400, "1h30m"),
        (90, "1m30s"),
        (0.1, "100ms"),
        (0, "0s"),
        (1.5, "1.5s"),
    ],
)
def test_short_format(seconds: float, text: str) -> None:
    """The short format omits trailing zero units."""
    assert format_seconds(seconds) == text


@pytest.mark.parametrize(
    ("nanoseconds", "text"),
    [
        (0, "0s"),
        (999, "999ns"),
        (1000, "1\u00b5s"),
        (1_100_000, "1.1ms"),
        (999_999_999, "999.999999ms"),
        (1_000_000_000, "1s"),
        (60_000_000_000, "1m0s"),
        (3_600_000_000_000, "1h0m0s"),
        (-1_500_000_000, "-1.5s"),
        (2**63 - 1, "2562047h47m16.854775807s"),
    ],
)
def test_printed_durations_match_go(nanoseconds: int, text: str) -> None:
    """Units and precision match Go's Duration.String."""
    assert format_duration(nanoseconds) == text
