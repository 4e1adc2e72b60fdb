"""Reads records from JSON: exports, ``get -w json`` of etcdctl and ctl, and Consul's.

A file is a sequence of records, of arrays of records, and of responses to ``get``.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from revstore.client.raw import INT64_MAX
from revstore.errors import ConfigError
from revstore_ctl.transfer.findings import Findings
from revstore_ctl.transfer.json_stream import JsonStream
from revstore_ctl.transfer.records import (
    EXAMPLE,
    FIELDS,
    REVISION_FIELDS,
    Origin,
    Parsed,
    decode_base64,
    parse_fields,
    unknown_field,
)

_RESPONSE_FIELDS = {"header", "kvs", "more", "count", "revision", "pairs"}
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


def read_json(
    blocks: Iterator[str], source: str, findings: Findings
) -> Iterator[Parsed]:
    """Yield each record. Raises: ConfigError."""
    reader = _Reader(JsonStream(blocks), findings)
    try:
        yield from reader.read_file()
    except (ValueError, RecursionError) as exc:
        line = reader.record_line or reader.stream.line
        raise ConfigError(f"{source}, line {line}: {exc}") from exc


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
        for name in self.stream.fields():
            if name in ("kvs", "pairs"):
                self._findings.is_from_get = True
                for _ in self.stream.items():
                    yield self._record(name)
            elif name not in _RESPONSE_FIELDS:
                raise _foreign_field(name)
            elif self.stream.value()[0] and name == "more":
                self._findings.warn("has only some of the keys, since get had a limit")

    def _record(self, array: str) -> Parsed:
        """Read a record; ``array`` is the field of a response that contains it."""
        if self.stream.peek() == "[":
            raise ValueError(EXAMPLE)
        line = self.stream.line
        fields, text = self.stream.value()
        self.record_line = line
        if not isinstance(fields, dict):
            raise ValueError(EXAMPLE)
        origin = Origin.KNOWN if array else _origin(fields, text)
        self._findings.note_invisible(text, line)  # Exports escape them.
        is_from_etcd = array == "kvs" or origin is Origin.ETCDCTL
        self._findings.is_from_get |= is_from_etcd
        self._convert_lease(fields, is_from_etcd)
        if array == "kvs":
            if "key" in fields:
                fields["key"] = decode_base64(fields["key"], "the key")
            fields["value"] = decode_base64(fields.get("value", ""), "the value")
        elif "flags" in fields:
            origin = Origin.KNOWN
            if fields.pop("flags"):
                self._findings.warn("has Consul's flags, which are not imported")
            if "value" in fields:
                fields["value"] = decode_base64(fields["value"], "Consul's value")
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
    names = list(fields)
    if names[:4] == _ETCDCTL_ORDER:
        return Origin.ETCDCTL
    is_export = names[:5] == _EXPORT_ORDER and text == json.dumps(fields)
    return Origin.EXPORT if is_export else Origin.OTHER


def _foreign_field(name: str) -> ValueError:
    if name in _OTHER_DOCUMENTS:
        return ValueError(f"this is {_OTHER_DOCUMENTS[name]}")
    return ValueError(f"{unknown_field(name)}; {EXAMPLE}")
