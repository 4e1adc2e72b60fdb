"""A private descriptor pool, and the message classes of the files in it.

The messages keep etcd's names (``etcdserverpb.PutRequest``), so in protobuf's
default pool they would clash with the generated code of any other etcd client
loaded in the same process.

protobuf's own ``descriptor_pool`` and ``builder`` import its whole Python implementation,
even if its C extension does the work. That takes longer than opening a store, so this
module asks the extension directly where it can; see docs/design/internals.md.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from google.protobuf.internal import api_implementation
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message import Message

if TYPE_CHECKING:
    from google.protobuf.descriptor_pool import DescriptorPool

_EXTENSION: Any = getattr(api_implementation, "_c_module", None)
IS_DIRECT = all(hasattr(_EXTENSION, name) for name in ("DescriptorPool", "MessageMeta"))

_classes: dict[str, Any] = {}
"""By full name, the classes that were made directly."""


def _make_pool() -> DescriptorPool:
    if IS_DIRECT:
        return _EXTENSION.DescriptorPool()  # type: ignore[no-any-return]  # It has no stub.
    from google.protobuf.descriptor_pool import DescriptorPool

    return DescriptorPool()


POOL = _make_pool()


def define_names(file: Any, module: str, names: dict[str, Any]) -> None:
    """Add the enums and message classes of a file to its generated module's ``names``."""
    if not IS_DIRECT:
        from google.protobuf.internal import builder

        builder.BuildMessageAndEnumDescriptors(file, names)
        builder.BuildTopDescriptorsAndMessages(file, module, names)
        return
    for enum in file.enum_types_by_name.values():
        names[enum.name] = EnumTypeWrapper(enum)
        names.update(names[enum.name].items())
    for message in file.message_types_by_name.values():
        names[message.name] = _make_class(message, module)


def message_class(descriptor: Any) -> Any:
    """Return the class of a message type in ``POOL``."""
    if descriptor.full_name in _classes:
        return _classes[descriptor.full_name]
    from google.protobuf.message_factory import GetMessageClass

    return GetMessageClass(descriptor)


def _make_class(descriptor: Any, module: str) -> Any:
    attributes = {
        nested.name: _make_class(nested, module) for nested in descriptor.nested_types
    }
    attributes["DESCRIPTOR"] = descriptor
    # pickle finds a class by these two.
    attributes["__module__"] = module
    package = descriptor.file.package
    attributes["__qualname__"] = descriptor.full_name.removeprefix(f"{package}.")
    made = _EXTENSION.MessageMeta(descriptor.name, (Message,), attributes)
    _classes[descriptor.full_name] = made
    return made
