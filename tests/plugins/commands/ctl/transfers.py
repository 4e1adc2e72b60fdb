"""Exports and imports without a server."""

import io

from revstore.proto.kv_pb2 import KeyValue
from revstore_commands.ctl.transfer.export import open_writer
from revstore_commands.ctl.transfer.staging import ReadOptions, stage_file
from revstore_commands.ctl.transfer.target import Format


def read(content, **options):
    """Return the records, and the warnings."""
    content = content.encode() if isinstance(content, str) else content
    with stage_file(io.BytesIO(content), "in", ReadOptions(**options)) as staged:
        return list(staged.records()), " ".join(staged.findings.warnings.values())


def export(items, name, is_gzip=False):
    with open_writer(file := io.BytesIO(), Format(name, is_gzip), 1) as write:
        for item in items:
            write(item)
    return file.getvalue()


def plain(pairs):
    return [(KeyValue(key=k, value=v, version=1), None) for k, v in pairs.items()]
