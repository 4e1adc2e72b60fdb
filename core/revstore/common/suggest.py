"""Spelling suggestions for error messages."""

from __future__ import annotations

from collections.abc import Iterable


def close_matches(
    word: str, known: Iterable[str], count: int = 1, cutoff: float = 0.6
) -> list[str]:
    """Return up to ``count`` known words that resemble ``word``, the closest first."""
    from difflib import get_close_matches  # Only errors need it.

    return get_close_matches(word, known, count, cutoff)


def did_you_mean(word: str, known: Iterable[str], cutoff: float = 0.6) -> str:
    """Return "; did you mean 'x'?" for the closest known word, if there is one."""
    matches = close_matches(word, known, cutoff=cutoff)
    return f"; did you mean {matches[0]!r}?" if matches else ""
