"""Message classes that leave some of their fields unparsed, as bytes."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message_factory import GetMessageClass

from revstore.proto._pool import POOL


def make_opaque(kinds: Sequence[Any], unparsed: Collection[str]) -> Any:
    """Return the class for ``kinds[0]``, with the ``unparsed`` fields as bytes.

    The kinds refer to one another's new forms, and to all other messages as they are.
    """
    # In proto2 a field that is there and empty differs from one that is not.
    file = FileDescriptorProto(
        name=f"revstore/opaque/{kinds[0].name}.proto",
        package="revstore.opaque",
        dependency=[kinds[0].file.name],
    )
    renamed = {f".{kind.full_name}": f".revstore.opaque.{kind.name}" for kind in kinds}
    for kind in kinds:
        message = file.message_type.add()
        kind.CopyToProto(message)
        for field in message.field:
            if field.name in unparsed:
                field.type = field.TYPE_BYTES
                field.ClearField("type_name")
            elif field.type_name in renamed:
                field.type_name = renamed[field.type_name]
    POOL.AddSerializedFile(file.SerializeToString())
    name = f"revstore.opaque.{kinds[0].name}"
    return GetMessageClass(POOL.FindMessageTypeByName(name))
