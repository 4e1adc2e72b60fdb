"""Recognizes each form in which the API server stores an object."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping
from typing import Any

import yaml

from revstore.hookspecs import Rendering
from revstore_render.kubernetes.hiding import (
    SECRET_KIND,
    hide_managed_fields,
    hide_secrets,
)
from revstore_render.kubernetes.kubectl_yaml import to_yaml
from revstore_render.kubernetes.leaves import to_base64, to_text
from revstore_render.kubernetes.messages import decode_envelope
from revstore_render.kubernetes.served import convert_to_served
from revstore_render.kubernetes.wire import DamageError

PROTOBUF, ENCRYPTED, CBOR = b"k8s\0", b"k8s:enc:", b"\xd9\xd9\xf7"
_ENCRYPTION = re.compile(rb"k8s:enc:(\w{1,40}:v\d):([!-9;-~]{1,200}):")
_BASE64_TAG = 22


def render(key: bytes, value: bytes, reveal: bool) -> Rendering | None:
    """Return an object as YAML, or None for other values. Raises if it is damaged."""
    if value.startswith(ENCRYPTED):
        return Rendering(_describe_encrypted(value))
    # The key still identifies a Secret whose kind is damaged.
    is_secret = key.startswith(b"/registry/secrets/")
    is_text = not value.startswith((PROTOBUF, CBOR))
    if is_text:
        documents = _decode_text(value, is_secret, reveal)
    elif value.startswith(PROTOBUF):
        documents = [decode_envelope(value[len(PROTOBUF) :])]
    else:
        documents = [_decode_cbor(value)]
    for document in filter(_is_object, documents):
        convert_to_served(key, document)
    hidden: dict[str, bytes] = {}
    for index, document in enumerate([] if reveal else documents):
        parts = hide_managed_fields(document) if _is_object(document) else {}
        parts |= hide_secrets(document, is_secret)
        place = f"{index}." if len(documents) > 1 else ""
        hidden |= {place + name: part for name, part in parts.items()}
    if is_text and not (hidden or any(map(_is_object, documents))):
        return None
    text, is_cut = to_yaml(documents)
    return Rendering(text, hidden, is_cut)


def _is_object(document: Any) -> bool:
    return isinstance(document, dict) and all(
        isinstance(document.get(name), str) for name in ("apiVersion", "kind")
    )


def _describe_encrypted(value: bytes) -> str:
    lines = ["encrypted by the Kubernetes API server; only it can read this value"]
    if match := _ENCRYPTION.match(value):
        lines += [f"provider: {to_text(match[1])}", f"name: {to_text(match[2])}"]
    digest = hashlib.sha256(value).hexdigest()[:16]  # Lets a diff show a change.
    return "\n".join([*lines, f"ciphertext: {len(value):,} bytes, SHA-256 {digest}"])


def _decode_text(value: bytes, is_secret: bool, reveal: bool) -> list[Any]:
    """Return JSON's document; YAML is readable as it is, unless it has a Secret."""
    if not (is_secret or b"kind" in value):
        return []
    try:
        return [json.loads(value)]
    except (ValueError, RecursionError):
        if reveal or not (is_secret or SECRET_KIND.search(to_text(value))):
            return []
    if value.lstrip().startswith((b"{", b"[")):
        raise DamageError("a Secret's JSON is broken")
    documents = list(yaml.safe_load_all(value))
    if not all(isinstance(each, dict | None) for each in documents):
        raise DamageError("a Secret's YAML is broken")
    return documents


def _decode_cbor(value: bytes) -> Any:
    import cbor2

    def convert(node: Any) -> Any:
        if isinstance(node, Mapping):
            return {str(convert(name)): convert(item) for name, item in node.items()}
        if isinstance(node, list | tuple):
            return list(map(convert, node))
        if isinstance(node, cbor2.CBORTag):
            is_binary = node.tag == _BASE64_TAG and isinstance(node.value, bytes)
            return to_base64(node.value) if is_binary else convert(node.value)
        if isinstance(node, bytes):  # Kubernetes writes its strings as byte strings.
            try:
                return node.decode()
            except UnicodeDecodeError:
                return to_base64(node)
        return node

    return convert(cbor2.loads(value[len(CBOR) :]))
