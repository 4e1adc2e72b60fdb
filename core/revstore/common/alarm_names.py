"""Names for alarm types. An etcd member lets a client raise an alarm of any type."""

from __future__ import annotations

from typing import cast

from revstore.proto.rpc_pb2 import AlarmType


def alarm_name(kind: int) -> str:
    """Return a type's name, or as etcd does, the number of an unknown type."""
    return str(AlarmType.Name(kind) if kind in AlarmType.values() else kind)


def alarm_type(name: str) -> AlarmType | str:
    """Return what a request needs for the type that ``alarm_name`` has named."""
    is_number = str(name).removeprefix("-").isdecimal()
    return cast(AlarmType, int(name)) if is_number else name
