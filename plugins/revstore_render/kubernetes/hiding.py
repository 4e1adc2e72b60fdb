"""Takes Secrets' data and ``managedFields`` out of a document."""

from __future__ import annotations

import base64
import json
import re
from contextlib import suppress
from typing import Any

HIDDEN = "(hidden)"
SECRET_KIND = re.compile(r"""\bkind["'\\\s]*:["'\\\s]*Secret(List)?\b(?!["'\\]*\w)""")
"""Finds a Secret in JSON or YAML, also if that is broken or quoted."""
COPY_CHARACTERS_MIN = 6
"""Shorter data is in an annotation by chance as often as not."""
_DATA_FIELDS = ("data", "stringData")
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


def hide_secrets(document: Any, is_secret: bool = False) -> Hidden:
    """Replace the data of each Secret in a document, however deep it is."""
    hidden: Hidden = {}
    _walk(document, "", is_secret, hidden)
    return hidden


def _walk(node: Any, path: str, is_secret: bool, hidden: Hidden) -> None:
    if isinstance(node, list):
        for index, item in enumerate(node):
            _walk(item, f"{path}{index}.", is_secret, hidden)
    elif isinstance(node, dict):
        kind = node.get("kind")
        if is_secret or kind == "Secret":
            _hide_secret(node, path, hidden)
        for name, child in node.items():
            if isinstance(child, dict | list):
                is_item = kind == "SecretList" and name == "items"
                _walk(child, f"{path}{name}.", is_item, hidden)
            elif isinstance(child, str) and _holds_secret(child):
                _hide(node, name, path, hidden)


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
        elif isinstance(name, int) or (name in _DATA_FIELDS and field):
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
