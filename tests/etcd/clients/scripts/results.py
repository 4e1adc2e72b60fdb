"""Records a session's results, using only the standard library."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager

_results: dict[str, object] = {}


def record(name: str, value: object) -> None:
    assert name not in _results, name
    _results[name] = value


@contextmanager
def record_error(name: str, expected: type[Exception]) -> Iterator[None]:
    """Record the type and the message of the exception that the block raises."""
    try:
        yield
    except expected as error:
        message = error.details() if hasattr(error, "details") else str(error)
        record(name, [type(error).__name__, message])


def print_results() -> None:
    sys.stdout.write(json.dumps(_results, default=bytes.decode) + "\n")
