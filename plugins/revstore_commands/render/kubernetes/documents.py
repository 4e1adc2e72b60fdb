"""Reads JSON, YAML and CBOR without changing or dropping a value.

Each function raises a ValueError for a value that it cannot represent exactly.
"""

from __future__ import annotations

import io
import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import yaml

from revstore_commands.render.kubernetes.kubectl_yaml import Verbatim, read_float
from revstore_commands.render.kubernetes.leaves import to_base64
from revstore_commands.render.kubernetes.wire import DamageError

_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_BASE64_TAG, _SELF_DESCRIBED_TAG = 22, 55799


def read_json(value: bytes) -> list[Any]:
    """Return the only document, or one for each line."""
    with suppress(json.JSONDecodeError):
        return [_json_document(value)]
    return [_json_document(line) for line in value.splitlines() if line.strip()]


def read_yaml(value: bytes) -> list[Any]:
    """Return the documents, in which each scalar keeps its text."""
    events = yaml.parse(value, _LOADER)
    try:
        starts = (each for each in events if isinstance(each, yaml.DocumentStartEvent))
        documents = [_yaml_node(next(events), events) for _ in starts]
    except yaml.YAMLError as error:
        raise DamageError("the YAML is broken") from error
    if not all(isinstance(each, dict | list) for each in documents if each):
        raise DamageError("the text is not a manifest")
    return documents


def read_cbor(value: bytes) -> list[Any]:
    """Return each item of a sequence."""
    import cbor2

    class KeptTags(dict[int, Any]):
        """Stops cbor2 from interpreting any tag, such as a date or a reference."""

        def __missing__(self, tag: int) -> Any:
            return lambda content, _: cbor2.CBORTag(tag, content)

    def convert(node: Any) -> Any:
        if isinstance(node, Mapping):
            return _mapping([(convert(k), convert(v)) for k, v in node.items()])
        if isinstance(node, list | tuple):
            return list(map(convert, node))
        if isinstance(node, cbor2.CBORTag):
            if node.tag == _BASE64_TAG and isinstance(node.value, bytes):
                return to_base64(node.value)
            content = convert(node.value)
            is_marker = node.tag == _SELF_DESCRIBED_TAG
            return content if is_marker else {f"tag({node.tag})": content}
        if isinstance(node, bytes):  # Kubernetes writes its strings as byte strings.
            try:
                return node.decode()
            except UnicodeDecodeError:
                return Verbatim(to_base64(node), tag="tag:yaml.org,2002:binary")
        return node

    stream, items = io.BytesIO(value), []
    while stream.tell() < len(value):
        item = cbor2.load(
            stream, semantic_decoders=KeptTags(), allow_duplicate_keys=False
        )
        items.append(convert(item))
    return items


def _json_document(text: bytes) -> Any:
    return json.loads(
        text,
        parse_float=read_float,
        parse_constant=Verbatim,
        object_pairs_hook=_mapping,
    )


def _yaml_node(event: yaml.Event, events: Iterator[yaml.Event]) -> Any:
    if isinstance(event, yaml.ScalarEvent):
        return Verbatim(event.value, event.style or "", event.tag)
    # Aliases can multiply the size, and they put a Secret's data anywhere.
    if not isinstance(event, yaml.CollectionStartEvent) or event.tag:
        raise DamageError("the YAML has an alias or a tagged collection")
    items = []
    while not isinstance(item := next(events), yaml.CollectionEndEvent):
        items.append(_yaml_node(item, events))
    if isinstance(event, yaml.SequenceStartEvent):
        return items
    if not all(isinstance(name, str) and name != "<<" for name in items[::2]):
        raise DamageError("the YAML has a merge, or a key that is not a scalar")
    return _mapping(list(zip(items[::2], items[1::2], strict=True)))


def _mapping(pairs: list[tuple[Any, Any]]) -> dict[Any, Any]:
    if len(mapping := dict(pairs)) < len(pairs):
        raise DamageError("a field is repeated")
    return mapping
