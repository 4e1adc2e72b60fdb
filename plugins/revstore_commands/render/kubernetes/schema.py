"""Reads ``fields.txt``, the table of Kubernetes' kinds and fields.

A line is either ``=GROUP/VERSION/KIND MESSAGE``, or a message's name and its fields.
A field is ``NUMBER:NAME:TYPE``, followed by ``?`` if JSON omits it when it is empty.
A field without a name is inlined. A type can start with ``*`` (it can be absent),
``[]`` (a list) or ``{}`` (a map with text keys).
"""

from __future__ import annotations

from functools import cache
from importlib import resources
from typing import NamedTuple


class Field(NamedTuple):
    name: str
    type: str
    omits_empty: bool


def message_of(api_version: str, kind: str) -> str | None:
    """Return the name of a kind's message, or None if the kind is unknown."""
    return _lines().get(f"={api_version}/{kind}")


@cache
def fields_of(message: str) -> dict[int, Field]:
    """Return a message's fields by number."""
    fields = {}
    for word in _lines()[message].split():
        number, name, type_name = word.removesuffix("?").split(":")
        fields[int(number)] = Field(name, type_name, word.endswith("?"))
    return fields


@cache
def _lines() -> dict[str, str]:
    text = resources.files(__package__).joinpath("fields.txt").read_text("ascii")
    return dict(line.partition(" ")[::2] for line in text.splitlines())
