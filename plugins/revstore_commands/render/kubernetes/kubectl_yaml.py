"""Prints a document as kubectl does.

Go's YAML library and PyYAML share libyaml's layout. They differ in the order of keys,
in the strings that they quote and in the form of floats, so those are chosen here.
"""

from __future__ import annotations

import io
import math
import re
from collections.abc import Callable
from datetime import date
from decimal import Decimal
from functools import cmp_to_key, lru_cache
from typing import Any, Self

import yaml

CHARACTERS_MAX = 8 << 20
_DUMPER = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
_KEYWORDS = frozenset(
    spelling
    for word in "y n yes no on off true false null ~ << .nan .inf +.inf -.inf".split()  # noqa: SIM905
    for spelling in (word, word.title(), word.upper())
) - {".Nan"} | {"", ".NaN"}
_INTEGER = re.compile(r"[-+]?(0[xX][0-9a-fA-F]{1,16}|0[oO][0-7]+|0[bB][01]+)")
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_BASE_60 = re.compile(r"[-+]?[0-9][0-9_]*(:[0-5]?[0-9])+(\.[0-9_]*)?")
_CLOCK = r"([01]?\d|2[0-3])(:[0-5]?\d){2}(\.\d+)?"
_TIMESTAMP = re.compile(
    rf"(\d{{4}})-(\d\d?)-(\d\d?)([Tt]{_CLOCK}(Z|[-+]\d\d:\d\d)| {_CLOCK})?", re.ASCII
)
_DIGITS = re.compile(r"[0-9]*")
_SURROGATE = re.compile("[\ud800-\udfff]")


class Verbatim(str):
    """A scalar that is printed as it was written."""

    style: str
    tag: str | None

    def __new__(cls, text: str, style: str = "", tag: str | None = None) -> Self:
        scalar = super().__new__(cls, text)
        scalar.style, scalar.tag = style, tag
        return scalar


class _FullError(Exception):
    """The text has reached its limit."""


class _BoundedText(io.StringIO):
    def write(self, text: str) -> int:
        if self.tell() > CHARACTERS_MAX:
            raise _FullError
        return super().write(text)


def to_yaml(documents: list[Any]) -> tuple[str, bool]:
    """Return the text, and True if it is cut."""
    text = _BoundedText()
    emit = _DUMPER(text, allow_unicode=True).emit
    try:
        emit(yaml.StreamStartEvent())
        for document in documents:
            emit(yaml.DocumentStartEvent(explicit=False))
            _emit(document, emit)
            emit(yaml.DocumentEndEvent(explicit=False))
    except _FullError:
        return text.getvalue(), True
    return text.getvalue(), False


def read_float(text: str) -> float | Verbatim:
    """Return a JSON number as a float only if that keeps all of its digits."""
    number = float(text)
    if number.is_integer() or math.isinf(number):
        return Verbatim(text)
    is_exact = Decimal(text).as_tuple() == Decimal(repr(number)).as_tuple()
    return number if is_exact else Verbatim(text)


def _emit(node: Any, emit: Callable[[yaml.Event], None]) -> None:
    if isinstance(node, dict):
        emit(yaml.MappingStartEvent(None, None, True, flow_style=False))
        keys = tuple(node)
        for key in map(keys.__getitem__, _order(keys)):
            emit(_scalar(key))
            _emit(node[key], emit)
        emit(yaml.MappingEndEvent())
    elif isinstance(node, list):
        emit(yaml.SequenceStartEvent(None, None, True, flow_style=False))
        for item in node:
            _emit(item, emit)
        emit(yaml.SequenceEndEvent())
    else:
        emit(_scalar(node))


def _scalar(value: Any) -> yaml.ScalarEvent:
    if isinstance(value, Verbatim):
        implicit = (value.tag is None,) * 2
        return yaml.ScalarEvent(
            None, value.tag, implicit, str(value), style=value.style
        )
    style = ""
    if value is None or isinstance(value, bool):
        text = "null" if value is None else str(value).lower()
    elif isinstance(value, int | float):
        text = _number(value)
    else:
        text = _SURROGATE.sub("\ufffd", str(value))
        style = "|" if "\n" in text else '"' if _looks_typed(text) else ""
    return yaml.ScalarEvent(None, None, (True, True), text, style=style)


def _number(value: float) -> str:
    if isinstance(value, int) or (value.is_integer() and -(2**63) <= value < 2**64):
        return str(int(value))
    if not math.isfinite(value):
        return str(value).replace("inf", ".inf").replace("nan", ".nan")
    if 1e-4 <= abs(value) < 1e6:
        return repr(value)
    digits = len(Decimal(repr(value)).normalize().as_tuple().digits)
    return f"{value:.{digits - 1}e}"


def _looks_typed(text: str) -> bool:
    """Return True if Go would read the unquoted text as something else."""
    if text in _KEYWORDS:
        return True
    if text[0] not in "+-.0123456789":
        return False
    if stamp := _TIMESTAMP.fullmatch(text):
        try:
            return bool(date(*map(int, stamp.group(1, 2, 3))))
        except ValueError:
            return False
    bare = text.replace("_", "")
    if _FLOAT.fullmatch(bare):
        return math.isfinite(float(bare))
    return bool(_INTEGER.fullmatch(bare) or _BASE_60.fullmatch(text))


@lru_cache(maxsize=256)
def _order(keys: tuple[Any, ...]) -> list[int]:
    """Return the indexes of names in Go's order, and then of unknown fields."""
    names = sorted(key for key in keys if isinstance(key, str))
    others = sorted(
        (key for key in keys if not isinstance(key, str)),
        key=lambda key: (len(str(key)), str(key)),
    )
    indexes = {key: index for index, key in enumerate(keys)}
    return [indexes[key] for key in sorted(names, key=cmp_to_key(_compare)) + others]


def _compare(a: str, b: str) -> int:
    """Compare numbers by value, and put letters after all other characters."""
    at = next((i for i, (x, y) in enumerate(zip(a, b, strict=False)) if x != y), None)
    if at is None:
        return len(a) - len(b)
    return -1 if _rank(a, at, b) < _rank(b, at, a) else 1


def _rank(key: str, at: int, other: str) -> tuple[bool, int, int, str]:
    if key[at].isalpha():
        return True, 0, 0, key[at]
    match = _DIGITS.match(key, at, at + 18)
    digits = match[0] if match else ""
    # A zero that continues a number is not a leading zero.
    is_inner = "0" in (key[at], other[at]) and key[:at].rstrip("0")[-1:].isdigit()
    return False, int(f"{is_inner:d}{digits}"), len(digits), key[at]
