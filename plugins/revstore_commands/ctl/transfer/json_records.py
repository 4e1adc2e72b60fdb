"""Reads records from JSON: exports, ``get -w json`` of etcdctl and ctl, and Consul's.

A file is a sequence of records, of arrays of records, and of responses to ``get``.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from revstore.client.raw import INT64_MAX
from revstore.errors import ConfigError
from revstore_commands.ctl.transfer.findings import Findings
from revstore_commands.ctl.transfer.json_stream import JsonStream
from revstore_commands.ctl.transfer.records import (
    EXAMPLE,
    FIELDS,
    REVISION_FIELDS,
    Origin,
    Parsed,
    parse_fields,
    unknown_field,
)
from revstore_commands.ctl.transfer.text import Text

_ARRAY_ORIGINS = {"kvs": Origin.ETCDCTL, "pairs": Origin.KNOWN}
_RESPONSE_FIELDS = {"header", "more", "count", "revision", *_ARRAY_ORIGINS}
_HEADER_FIELDS = {"cluster_id", "member_id", "revision", "raft_term"}
_EXPORT_ORDER = ["key", "value", *REVISION_FIELDS]
_ETCDCTL_ORDER = ["key", *REVISION_FIELDS]
_CONSUL_API = "the output of Consul's HTTP API; use 'consul kv export'"
_OTHER_DOCUMENTS = {
    "LockIndex": _CONSUL_API,
    "CreateIndex": _CONSUL_API,
    "apiVersion": "kubectl's output; use 'kubectl apply'",
    "Header": "the output of 'etcdctl watch'; use 'etcdctl get -w json'",
    "action": "the output of etcd's v2 API, which cannot be imported",
}
_EXACT_DOUBLE_MAX = 1 << 53


def read_json(text: Text, findings: Findings) -> Iterator[Parsed]:
    """Yield each record. Raises: ConfigError."""
    reader = _Reader(JsonStream(text), findings)
    try:
        yield from reader.read_file()
    except (ValueError, RecursionError) as exc:
        line = reader.record_line or reader.stream.line
        raise ConfigError(f"{text.source}, line {line}: {exc}") from exc


class _Reader:
    def __init__(self, stream: JsonStream, findings: Findings) -> None:
        self.stream = stream
        self.record_line = 0
        """The first line of the record that is being validated, if any."""
        self._findings = findings

    def read_file(self) -> Iterator[Parsed]:
        while character := self.stream.peek():
            for _ in self.stream.items() if character == "[" else [None]:
                self.stream.peek()
                name = self.stream.first_name()
                if name in _RESPONSE_FIELDS:
                    yield from self._response()
                elif name is None or name in FIELDS or name == "flags":
                    yield self._record("")
                else:  # Fail now, since the object may be huge.
                    raise _foreign_field(name)

    def _response(self) -> Iterator[Parsed]:
        self._findings.is_from_get = True
        is_response = False
        for name in self.stream.fields():
            if name in _ARRAY_ORIGINS:
                is_response = True
                for _ in self.stream.items():
                    yield self._record(name)
                continue
            if name not in _RESPONSE_FIELDS:
                raise _foreign_field(name)
            content, _text = self.stream.value()
            if name == "more" and content:
                self._findings.warn("has only some of the keys, since get had a limit")
            elif name == "header" and isinstance(content, dict):
                # etcd omits "kvs" if it found no key.
                is_response |= {"revision"} <= content.keys() <= _HEADER_FIELDS
        if not is_response:
            raise ValueError(f"this is not the output of 'get -w json'; {EXAMPLE}")

    def _record(self, array: str) -> Parsed:
        """Read a record; ``array`` is the field of a response that contains it."""
        if self.stream.peek() == "[":
            raise ValueError(EXAMPLE)
        line = self.stream.line
        fields, text = self.stream.value()
        self.record_line = line
        if not isinstance(fields, dict):
            raise ValueError(EXAMPLE)
        origin = _ARRAY_ORIGINS[array] if array else _origin(fields, text)
        self._findings.note_invisible(text, line)  # Exports escape them.
        self._findings.is_from_get |= _is_from_get(fields, origin)
        self._convert_lease(fields, origin is Origin.ETCDCTL)
        fields.pop("rendered", None)  # ``get --render`` adds it.
        if origin is Origin.CONSUL and fields.pop("flags"):
            self._findings.warn("has Consul's flags, which are not imported")
        parsed = parse_fields(line, fields, origin)
        self.record_line = 0
        return parsed

    def _convert_lease(self, fields: dict[str, Any], is_from_etcd: bool) -> None:
        """Convert etcd's decimal lease IDs, and note whether they were rounded."""
        lease = fields.get("lease")
        # The JSON gateway quotes all 64-bit numbers.
        if is_from_etcd and isinstance(lease, str):
            if isinstance(fields.get("version"), str) and lease.isdecimal():
                fields["lease"] = int(lease)
        elif isinstance(lease, int | float) and _EXACT_DOUBLE_MAX < lease < 1e19:
            # jq before 1.7 and JavaScript print the shortest digits of a double.
            digits = f"{float(lease)!r}".partition("e")[0].replace(".", "").rstrip("0")
            if isinstance(lease, float) or str(lease).rstrip("0") == digits:
                fields["lease"] = min(int(lease), INT64_MAX)
                self._findings.rounded_leases += 1
            else:
                self._findings.exact_leases += 1


def _origin(fields: dict[str, Any], text: str) -> Origin:
    """Tell the writer from the fields' order. jq keeps it, but not an export's spaces."""
    if "flags" in fields:
        return Origin.CONSUL
    names = [name.removesuffix("_base64") for name in fields]
    if names[:4] == _ETCDCTL_ORDER:
        return Origin.ETCDCTL
    is_export = names[:5] == _EXPORT_ORDER and text == json.dumps(fields)
    return Origin.EXPORT if is_export else Origin.OTHER


def _is_from_get(fields: dict[str, Any], origin: Origin) -> bool:
    """In any order: only etcdctl omits a value, and only ``ctl`` has an empty lease."""
    if origin is not Origin.OTHER or fields.keys().isdisjoint(REVISION_FIELDS):
        return origin is Origin.ETCDCTL
    has_value = fields.get("value", fields.get("value_base64")) is not None
    return not has_value or fields.get("lease") == ""


def _foreign_field(name: str) -> ValueError:
    if name in _OTHER_DOCUMENTS:
        return ValueError(f"this is {_OTHER_DOCUMENTS[name]}")
    return ValueError(f"{unknown_field(name)}; {EXAMPLE}")
