"""Message classes that leave some of their fields unparsed, as bytes."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from revstore.proto._pool import POOL, message_class


def make_opaque(descriptors: Sequence[Any], unparsed: Collection[str]) -> Any:
    """Return a class for ``descriptors[0]`` with the ``unparsed`` fields as bytes.

    References among ``descriptors`` point to the rewritten types. References to other
    message types are unchanged.
    """
    # Slow to import, and a store that was closed in order replays no entry.
    from google.protobuf.descriptor_pb2 import FileDescriptorProto

    # Use proto2, which distinguishes an empty field from a missing one.
    file = FileDescriptorProto(
        name=f"revstore/opaque/{descriptors[0].name}.proto",
        package="revstore.opaque",
        dependency=[descriptors[0].file.name],
    )
    renamed = {
        f".{descriptor.full_name}": f".revstore.opaque.{descriptor.name}"
        for descriptor in descriptors
    }
    for descriptor in descriptors:
        message = file.message_type.add()
        descriptor.CopyToProto(message)
        for field in message.field:
            if field.name in unparsed:
                field.type = field.TYPE_BYTES
                field.ClearField("type_name")
            elif field.type_name in renamed:
                field.type_name = renamed[field.type_name]
    POOL.AddSerializedFile(file.SerializeToString())
    name = f"revstore.opaque.{descriptors[0].name}"
    return message_class(POOL.FindMessageTypeByName(name))
