"""Detects an import file's format from its content, and names the unsupported ones."""

from __future__ import annotations

import gzip
import re
import zlib
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import chain
from tempfile import TemporaryFile
from typing import IO, cast

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import (
    TEXT_KIND,
    UNKNOWN_KIND,
    content_kind,
    detect_encoding,
)
from revstore_ctl.transfer.findings import Findings
from revstore_ctl.transfer.json_records import read_json
from revstore_ctl.transfer.records import Parsed
from revstore_ctl.transfer.tables import find_header, read_table
from revstore_ctl.transfer.text import decode_blocks

BLOCK_BYTES = 1 << 20
_HEAD_BYTES = 128 << 10
_PARQUET_MAGIC = b"PAR1"
_GZIP_MAGIC = b"\x1f\x8b"
_UTF_8_MARK = b"\xef\xbb\xbf"
_JSON = re.compile(r"(?:(?:```|#|//)[^\r\n]*+\s*+)*+(?:\{|\[(?![\w. -]+\]\s*[\r\n]))")
"""Comments and fences are not JSON, but its reader explains that. Sections are INI."""
_USE_JSON = "run it with -w json"
_NO_HEADER = "CSV without a header that has key and value in separate columns"
_TEXT_KINDS = {
    r'"(ClusterID|Key)" : ': f"the output of 'etcdctl get -w fields'; {_USE_JSON}",
    r"\+-+\+|KEY  +VALUE": f"a table for a terminal; {_USE_JSON}",
    r"<": "XML or HTML",
    r"-----BEGIN ": "a PEM file",
    r"---|(- )?[\w./\"-]+:(\s|\Z)": "YAML",
    r"\[|(export )?[\w./-]+ ?=": "TOML, INI or a list of variables",
    r"[^\r\n,;\t]*[,;\t]": _NO_HEADER,
    r"": (
        "plain text; the plain output of 'etcdctl get' does not show where a value "
        f"ends, so {_USE_JSON}"
    ),
}
_PROTOBUF = re.compile(rb"\n[\x10-\x30]\x08[\x80-\xff]")
"""A response header, which begins with the cluster's ID."""


def read_file(
    file: IO[bytes], source: str, findings: Findings, encoding: str | None = None
) -> Generator[Parsed, None, None]:
    """Yield the records of a file or a pipe. Raises: ConfigError.

    ``encoding`` applies to text whose first bytes do not show an encoding.
    """
    head = file.read(_HEAD_BYTES)
    if not head.startswith(_GZIP_MAGIC):
        yield from _read(head, file, source, findings, encoding)
        return
    try:
        with _rewound(head, file) as packed, gzip.open(packed) as unpacked:
            inner = cast("IO[bytes]", unpacked)
            yield from _read(inner.read(_HEAD_BYTES), inner, source, findings, encoding)
    except (EOFError, gzip.BadGzipFile, zlib.error) as exc:
        raise ConfigError(f"{source} is a damaged or incomplete gzip file") from exc


def _read(
    head: bytes, file: IO[bytes], source: str, findings: Findings, encoding: str | None
) -> Iterator[Parsed]:
    if head.startswith(_PARQUET_MAGIC):
        from revstore_ctl.transfer.parquet import read_records

        findings.unit = "row"
        with _rewound(head, file) as whole:
            yield from read_records(whole, source)
        return
    shown = detect_encoding(head)
    if encoding is None or shown != "UTF-8" or head.startswith(_UTF_8_MARK):
        encoding = shown
    start = head.decode(encoding, "replace").lstrip("\ufeff")
    rest = iter(partial(file.read, BLOCK_BYTES), b"")
    blocks = decode_blocks(chain([head], rest), encoding, source)
    content = start.strip().strip("\x1a")
    if not content or _JSON.match(content):
        yield from read_json(blocks, source, findings)
    elif "\0" not in content.partition("\n")[0] and (header := find_header(start)):
        yield from read_table(blocks, header, source, findings)
    else:
        raise ConfigError(
            f"{source} is {_describe(head, content)}; import reads JSON, CSV and Parquet"
        )


def _describe(head: bytes, text: str) -> str:
    if _PROTOBUF.match(head):
        return f"the output of 'etcdctl get -w protobuf'; {_USE_JSON}"
    if re.match(r'(?i)"*(key|value)(_\w+)?"*[,;\t\r\n]', text):
        return _NO_HEADER
    # The first line tells, since etcdctl's plain output may have binary values.
    kind, first_line = content_kind(head), text.partition("\n")[0].rstrip()
    is_text = first_line.replace("\t", "").isprintable() and "\ufffd" not in first_line
    if kind == TEXT_KIND or (kind == UNKNOWN_KIND and is_text):
        text = re.sub(r"\A(?:#[^\r\n]*+\s*+)*+", "", text)
        return next(kind for rule, kind in _TEXT_KINDS.items() if re.match(rule, text))
    return kind


@contextmanager
def _rewound(head: bytes, file: IO[bytes]) -> Iterator[IO[bytes]]:
    """Yield a seekable file with all the data, of which ``head`` has been read."""
    # gzip seeks only by starting over.
    is_seekable = file.seekable() and not isinstance(file, gzip.GzipFile)
    if is_seekable and file.tell() == len(head):
        file.seek(0)
        yield file
        return
    with TemporaryFile() as copy:
        copy.writelines(chain([head], iter(partial(file.read, BLOCK_BYTES), b"")))
        copy.seek(0)
        yield copy
