"""Takes Secrets' data and ``managedFields`` out of a document."""

from __future__ import annotations

import base64
import hashlib
import json
import re
from contextlib import suppress
from typing import Any

HIDDEN = "(hidden)"
SECRET_KIND = re.compile(
    r"""\bkind["'\\\s]*:\s*+(?:[&!]\S{0,64}\s++){0,2}["'\\\s]*+Secret(List)?\b"""
    r"""(?!["'\\]*\w)"""
)
"""Finds a Secret in JSON or YAML, also if that is broken or quoted."""
COPY_CHARACTERS_MIN = 6
"""Shorter data is in an annotation by chance as often as not."""
_PATH_CHARACTERS_MAX = 400
_DATA_FIELDS = ("data", "stringData")
_PUBLIC_FIELDS = ("apiVersion", "kind", "metadata", "type", "immutable")
# A copy of the object: as JSON or YAML, or as gzip in base64.
_OBJECT_COPY = re.compile(r"""\b(data|stringData)["'\\\s]*:|^H4sI""")

Hidden = dict[str, bytes]
"""The hidden parts by path."""


def hide_managed_fields(document: Any) -> Hidden:
    """Remove ``managedFields``, as kubectl does."""
    metadata = document.get("metadata") if isinstance(document, dict) else None
    if not (isinstance(metadata, dict) and "managedFields" in metadata):
        return {}
    return {"metadata.managedFields": _content(metadata.pop("managedFields"))}


def hide_secrets(documents: list[Any], index: int, is_secret: bool) -> Hidden:
    """Replace the data of each Secret in one of the documents, however deep it is."""
    hidden: Hidden = {}
    _walk(documents, index, "", is_secret, hidden)
    return hidden


def _walk(parent: Any, name: Any, path: str, is_secret: bool, hidden: Hidden) -> None:
    """Visit ``parent[name]``, whose children's paths start with ``path``."""
    if len(path) > _PATH_CHARACTERS_MAX:  # Each child would hold a copy.
        digest = hashlib.sha256(path.encode(errors="surrogatepass")).hexdigest()
        path = f"{path[: _PATH_CHARACTERS_MAX - 100]}...{digest}."
    node = parent[name]
    if isinstance(node, list):
        for index in range(len(node)):
            _walk(node, index, f"{path}{index}.", is_secret, hidden)
    elif isinstance(node, dict):
        kind = node.get("kind")
        # A reference to a Secret has its kind too, but none of these fields.
        if is_secret or (
            kind == "Secret" and node.keys() & {"metadata", *_DATA_FIELDS}
        ):
            _hide_secret(node, path, hidden)
        for field, child in node.items():
            if child is not HIDDEN:
                is_item = kind == "SecretList" and field == "items"
                _walk(node, field, f"{path}{field}.", is_item, hidden)
    elif is_secret or (isinstance(node, str) and _holds_secret(node)):
        hidden[path.removesuffix(".") or "value"] = _content(node)
        parent[name] = HIDDEN


def _holds_secret(text: str) -> bool:
    """Return True for a Secret's manifest, such as a last applied configuration."""
    return "Secret" in text and bool(
        SECRET_KIND.search(text) and _OBJECT_COPY.search(text)
    )


def _hide_secret(secret: dict[Any, Any], path: str, hidden: Hidden) -> None:
    copies: set[str] = set()
    for name, field in secret.items():
        if name in _DATA_FIELDS and isinstance(field, dict):
            for item, value in field.items():
                copies |= _spellings(str(value))
                _hide(field, item, f"{path}{name}.", hidden)
        elif name not in _PUBLIC_FIELDS and (field or name not in _DATA_FIELDS):
            _hide(secret, name, path, hidden)
    metadata = secret.get("metadata")
    annotations = metadata.get("annotations") if isinstance(metadata, dict) else None
    for name, value in annotations.items() if isinstance(annotations, dict) else ():
        text = str(value)
        if _OBJECT_COPY.search(text) or any(copy in text for copy in copies):
            _hide(annotations, name, f"{path}metadata.annotations.", hidden)


def _spellings(value: str) -> set[str]:
    spellings = {value}
    with suppress(ValueError):
        spellings.add(base64.b64decode(value, validate=True).decode().strip())
    return {each for each in spellings if len(each) >= COPY_CHARACTERS_MIN}


def _hide(parent: Any, name: Any, path: str, hidden: Hidden) -> None:
    hidden[f"{path}{name}"] = _content(parent[name])
    parent[name] = HIDDEN


def _content(value: Any) -> bytes:
    return json.dumps(value, default=str).encode()
