"""Objects to writes that the API server could not read, or would misread.

It fails a whole list for one value that it cannot decode, and its cache knows an object
by the name in the value, whatever the key.
"""

from __future__ import annotations

import re
from typing import Any

from revstore.hookspecs import ProposedWrite
from revstore_commands.render.kubernetes.documents import read_cbor, read_json
from revstore_commands.render.kubernetes.messages import decode_envelope
from revstore_commands.render.kubernetes.renderer import CBOR, ENCRYPTED, PROTOBUF
from revstore_commands.render.kubernetes.wire import last_bytes, split

TIED = (
    "Kubernetes can tie an encrypted value to its key; if it was edited or is from "
    "another key, every list of its kind can fail. Use kubectl, or keep a copy outside "
    "Kubernetes' prefix"
)
MISPLACED = (
    "this Kubernetes object belongs under another key; the API server would confuse it "
    "with the original. Use kubectl, or keep a copy outside Kubernetes' prefix"
)
UNREADABLE = (
    "Kubernetes could not decode this value, so every list of its kind would fail; use "
    "kubectl"
)
HIDES_ORIGINAL = (
    "this is a copy of another key's Kubernetes object; deleting it hides the original "
    "from lists, so restart the API servers afterwards"
)
DEFAULT_PREFIX = b"/registry/"
_COMMON_RESOURCE = re.compile(
    rb"/registry/(secrets|configmaps|pods|deployments|daemonsets|statefulsets|minions"
    rb"|replicasets|namespaces|serviceaccounts|services/specs|[\w.-]+\.k8s\.io)/"
)
"""Other programs use the default prefix too, but hardly these."""


def check(write: ProposedWrite) -> str | None:
    """Return the harm that a write would do to Kubernetes, if any."""
    key = write.key
    value = write.value
    old = write.old or b""
    if value is None:
        is_copy = key.startswith(DEFAULT_PREFIX) and not key.endswith(
            _suffix(old) or b""
        )
        return HIDES_ORIGINAL if is_copy else None
    if value == write.old:
        return None
    origin = write.origin or key
    is_copy = (
        origin != key
        and _root(origin) == _root(key)
        and _is_under_own_key(origin, value)
    )
    needs_object = bool(_COMMON_RESOURCE.match(key)) or _is_under_own_key(key, old)
    # Under another prefix, only the values show that a key is the API server's.
    if not (key.startswith(DEFAULT_PREFIX) or is_copy or needs_object):
        return None
    if value.startswith(ENCRYPTED):
        return None if write.origin == key else TIED
    suffix = _suffix(value, is_edited=bool(old) and write.origin is None)
    if suffix is None:
        return UNREADABLE if needs_object or value.startswith(PROTOBUF) else None
    return MISPLACED if is_copy or not key.endswith(suffix) else None


def _root(key: bytes) -> bytes:
    return key.lstrip(b"/").partition(b"/")[0]


def _is_under_own_key(key: bytes, value: bytes) -> bool:
    """Return True if the API server seems to have written a value under this key."""
    if value.startswith(ENCRYPTED):
        return True
    # A manifest that an application keeps has no UID.
    is_stored = value.startswith(PROTOBUF) or b"uid" in value
    suffix = _suffix(value) if is_stored else None
    return key.endswith(suffix) if suffix else False


def _suffix(value: bytes, *, is_edited: bool = False) -> bytes | None:
    """Return the end of an object's key, or None if the value is no object.

    It is empty for the API server's own records, which have no name.
    """
    try:
        if value.startswith(PROTOBUF):
            envelope = value.removeprefix(PROTOBUF)
            # Decoding every field is too slow for a whole cluster's keys.
            if is_edited:
                decode_envelope(envelope)
            metadata = split(last_bytes(split(last_bytes(split(envelope), 2)), 1))
            names = [last_bytes(metadata, 3), last_bytes(metadata, 1)]
        else:
            (document,) = (
                read_cbor(value) if value.startswith(CBOR) else read_json(value)
            )
            names = _names(document)
    except Exception:  # Each decoder has its own errors, and a document any shape.
        return None
    return b"".join(b"/" + name for name in names if name)


def _names(document: Any) -> list[bytes]:
    if not (document["apiVersion"] and document["kind"]):
        raise ValueError("it has no type")
    metadata = document.get("metadata", {})
    return [metadata.get(field, "").encode() for field in ("namespace", "name")]
