"""The JSON forms of scalars, and of the messages that Kubernetes shows as scalars."""

from __future__ import annotations

import base64
import json
import struct
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

from revstore_commands.render.kubernetes.kubectl_yaml import read_float
from revstore_commands.render.kubernetes.wire import (
    Raw,
    as_bytes,
    as_number,
    last_bytes,
    last_number,
    split,
)

_EPOCH = datetime(1970, 1, 1)
_ZERO_TIME = datetime(1, 1, 1)


def to_text(raw: Raw) -> str:
    return as_bytes(raw).decode(errors="replace")


def to_base64(raw: Raw) -> str:
    return base64.b64encode(as_bytes(raw)).decode()


def _time(raw: Raw, precision: str) -> str | None:
    fields = split(as_bytes(raw))
    seconds, nanoseconds = last_number(fields, 1), last_number(fields, 2)
    moment = _EPOCH + timedelta(seconds=seconds, microseconds=nanoseconds // 1000)
    if not fields or moment == _ZERO_TIME:
        return None
    return f"{moment.isoformat(timespec=precision)}Z"


def _duration(raw: Raw) -> str:
    """Format nanoseconds as Go does, such as 1h0m2.5s."""
    signed = last_number(split(as_bytes(raw)), 1)
    sign, total = "-" * (signed < 0), abs(signed)
    for digits, unit in ((0, "ns"), (3, "\u00b5s"), (6, "ms")):
        if 0 < total < 10 ** (digits + 3):
            return f"{sign}{_decimal(total, digits)}{unit}"
    minutes, rest = divmod(total, 60 * 10**9)
    hours = f"{minutes // 60}h" if minutes >= 60 else ""
    return f"{sign}{hours}{f'{minutes % 60}m' if minutes else ''}{_decimal(rest, 9)}s"


def _decimal(number: int, digits: int) -> str:
    whole, fraction = divmod(number, 10**digits)
    return f"{whole}.{fraction:0{digits}}".rstrip("0").rstrip(".")


def _int_or_string(raw: Raw) -> int | str:
    fields = split(as_bytes(raw))
    is_text = last_number(fields, 1)
    return to_text(last_bytes(fields, 3)) if is_text else last_number(fields, 2)


def _embedded_json(raw: Raw) -> Any:
    content = last_bytes(split(as_bytes(raw)), 1)
    try:
        return json.loads(content, parse_float=read_float) if content else None
    except ValueError:
        return to_base64(content)


LEAVES: dict[str, Callable[[Raw], Any]] = {
    "string": to_text,
    "bytes": to_base64,
    "int": as_number,
    "bool": lambda raw: bool(as_number(raw)),
    "float64": lambda raw: struct.unpack("<d", as_bytes(raw))[0],
    "Time": lambda raw: _time(raw, "seconds"),
    "MicroTime": lambda raw: _time(raw, "microseconds"),
    "Duration": _duration,
    "Quantity": lambda raw: to_text(last_bytes(split(as_bytes(raw)), 1)) or "0",
    "IntOrString": _int_or_string,
    "Strings": lambda raw: list(map(to_text, split(as_bytes(raw)).get(1, ()))),
    "FieldsV1": _embedded_json,
    "JSON": _embedded_json,
    "RawExtension": _embedded_json,
}
"""A function for each type that ``fields.txt`` does not define as a message."""
