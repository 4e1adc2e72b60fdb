"""Recognizes each form in which the API server stores an object."""

from __future__ import annotations

import hashlib
import re
from contextlib import suppress
from typing import Any

from revstore.hookspecs import Rendering
from revstore_commands.render.kubernetes.documents import (
    read_cbor,
    read_json,
    read_yaml,
)
from revstore_commands.render.kubernetes.hiding import (
    SECRET_KIND,
    hide_managed_fields,
    hide_secrets,
)
from revstore_commands.render.kubernetes.kubectl_yaml import to_yaml
from revstore_commands.render.kubernetes.leaves import to_text
from revstore_commands.render.kubernetes.messages import decode_envelope
from revstore_commands.render.kubernetes.served import convert_to_served
from revstore_commands.render.kubernetes.wire import DamageError

PROTOBUF, ENCRYPTED, CBOR = b"k8s\0", b"k8s:enc:", b"\xd9\xd9\xf7"
_ENCRYPTION = re.compile(rb"k8s:enc:(\w{1,40}:v\d):([!-9;-~]{1,200}):")
_SECRET_KEY = re.compile(rb"/secrets/[^/]+/[^/]+\Z")
_BINARY_SECRET = re.compile(rb"\x02v1\x12\x06Secret|[Dd]kind[Ff]Secret")
"""A Secret's kind in protobuf or CBOR."""
_MANIFEST_FIELD = re.compile(rb"\b(apiVersion|data|stringData)\b")


def render(key: bytes, value: bytes, reveal: bool) -> Rendering | None:
    """Return an object as YAML, or None for other values. Raises if it is damaged."""
    if value.startswith(ENCRYPTED):
        return Rendering(_describe_encrypted(value))
    is_text = not value.startswith((PROTOBUF, CBOR))
    # The key still identifies a Secret whose kind is damaged. Under another prefix
    # than the default, it can also be an application's key.
    is_secret = key.startswith(b"/registry/secrets/") or bool(
        _SECRET_KEY.search(key) and (not is_text or b"apiVersion" in value)
    )
    if is_text:
        documents = _decode_text(value, is_secret, reveal)
    elif value.startswith(PROTOBUF):
        documents = [decode_envelope(value[len(PROTOBUF) :])]
    else:
        documents = read_cbor(value)
        if documents[1:] and not reveal and (is_secret or b"Secret" in value):
            raise DamageError("a Secret's data may be in the items that follow it")
    for document in filter(_is_object, documents):
        convert_to_served(key, document)
    hidden: dict[str, bytes] = {}
    for index, document in enumerate([] if reveal else documents):
        parts = hide_managed_fields(document) if _is_object(document) else {}
        parts |= hide_secrets(documents, index, is_secret)
        place = f"{index}." if len(documents) > 1 else ""
        hidden |= {place + name: part for name, part in parts.items()}
    if is_text and not hidden and not _is_json_object(value, documents):
        return None  # YAML and lines of JSON are readable as they are.
    text, is_cut = to_yaml(documents)
    return Rendering(text, hidden, is_cut)


def _is_object(document: Any) -> bool:
    return isinstance(document, dict) and all(
        isinstance(document.get(name), str) for name in ("apiVersion", "kind")
    )


def _is_json_object(value: bytes, documents: list[Any]) -> bool:
    is_json = value.lstrip().startswith(b"{")
    return is_json and len(documents) == 1 and _is_object(documents[0])


def _describe_encrypted(value: bytes) -> str:
    lines = ["encrypted by the Kubernetes API server; only it can read this value"]
    if match := _ENCRYPTION.match(value):
        lines += [f"provider: {to_text(match[1])}", f"name: {to_text(match[2])}"]
    digest = hashlib.sha256(value).hexdigest()[:16]  # Lets a diff show a change.
    return "\n".join([*lines, f"ciphertext: {len(value):,} bytes, SHA-256 {digest}"])


def _decode_text(value: bytes, is_secret: bool, reveal: bool) -> list[Any]:
    """Return the documents of JSON, or of YAML that has a Secret to hide."""
    if is_secret or b"kind" in value:
        with suppress(ValueError, RecursionError):
            return read_json(value)
    if _BINARY_SECRET.search(value):
        raise DamageError("the start of a Secret is damaged")
    has_secret = SECRET_KIND.search(to_text(value)) and _MANIFEST_FIELD.search(value)
    if reveal or not (is_secret or has_secret):
        return []
    # Broken JSON can be valid YAML with another structure.
    if to_text(value).lstrip("\ufeff \t\r\n").startswith(("{", "[")):
        raise DamageError("a Secret's JSON is broken")
    return read_yaml(value)
