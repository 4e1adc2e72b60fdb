"""Chooses the reader for an import file by its content."""

from __future__ import annotations

import gzip
import io
import re
import shutil
import zlib
from collections.abc import Generator, Iterator
from contextlib import contextmanager, nullcontext
from tempfile import TemporaryFile
from typing import IO, cast

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import (
    TEXT_KIND,
    content_kind,
    detect_encoding,
)
from revstore_commands.ctl.transfer.findings import Findings
from revstore_commands.ctl.transfer.json_records import read_json
from revstore_commands.ctl.transfer.records import Parsed
from revstore_commands.ctl.transfer.tables import (
    HEADER_LINES_MAX,
    find_header,
    read_table,
)
from revstore_commands.ctl.transfer.text import Text

_HEAD_BYTES = 128 << 10
_PARQUET_MAGIC = b"PAR1"
_GZIP_MAGIC = b"\x1f\x8b"
_JSON = re.compile(r"\{|\[(?![ .-]*\w)")  # A title may be in brackets.
_COMMENTS = re.compile(r"(?:(?:```|#|//)[^\r\n]*+\s*+)*+")
_FORMATS = (
    "import reads JSON, Parquet, and CSV whose header has key and value in separate "
    f"columns, within the first {HEADER_LINES_MAX} lines; 'etcdctl get' needs -w json"
)


def read_file(
    file: IO[bytes], source: str, findings: Findings, encoding: str | None = None
) -> Generator[Parsed, None, None]:
    """Yield the records of a file or a pipe. Raises: ConfigError.

    ``encoding`` applies to text whose first bytes do not show an encoding.
    """
    with _peekable(file) as outer:
        if not outer.peek().startswith(_GZIP_MAGIC):
            yield from _read(outer, source, findings, encoding, file.seekable())
            return
        try:
            with gzip.open(outer) as unpacked, _peekable(unpacked) as inner:
                yield from _read(inner, source, findings, encoding, False)
        except (EOFError, gzip.BadGzipFile, zlib.error) as exc:
            raise ConfigError(f"{source} is a damaged or incomplete gzip file") from exc


def _read(
    file: io.BufferedReader,
    source: str,
    findings: Findings,
    encoding: str | None,
    can_seek: bool,
) -> Iterator[Parsed]:
    head = file.peek()
    if head.startswith(_PARQUET_MAGIC):
        from revstore_commands.ctl.transfer.parquet import read_records

        findings.unit = "row"
        with (
            nullcontext(file) if can_seek and not file.tell() else _copy(file) as whole
        ):
            yield from read_records(whole, source)
        return
    if (shown := detect_encoding(head)) != "utf-8" or encoding is None:
        encoding = shown
    start = head.decode(encoding, "replace").lstrip("\ufeff")
    content = start.strip().strip("\x1a")
    if not content or _JSON.match(content):
        with _decoded(file, encoding, newline=None) as text:
            yield from read_json(Text(text, source), findings)
    elif "\0" not in content.partition("\n")[0] and (header := find_header(start)):
        with _decoded(file, encoding, newline="") as text:
            yield from read_table(Text(text, source), header, findings)
    else:
        raise ConfigError(f"{source} is {_describe(head, content)}; {_FORMATS}")


def _describe(head: bytes, content: str) -> str:
    rest = _COMMENTS.sub("", content, count=1) or content
    if _JSON.match(rest):
        return "text that begins with a comment or a Markdown fence, which JSON cannot have"
    kind = content_kind(head)
    if kind == TEXT_KIND or kind.startswith("an export"):  # No reader knows it.
        return f"text that begins with {rest[:60].splitlines()[0].rstrip()!r}"
    return kind


@contextmanager
def _peekable(file: IO[bytes] | gzip.GzipFile) -> Iterator[io.BufferedReader]:
    """Yield a reader whose first ``peek`` returns the whole head, also of a pipe."""
    reader: io.BufferedReader = io.BufferedReader(
        cast("io.RawIOBase", file), _HEAD_BYTES
    )
    try:
        yield reader
    finally:
        reader.detach()


@contextmanager
def _decoded(
    file: io.BufferedReader, encoding: str, newline: str | None
) -> Iterator[io.TextIOWrapper]:
    text = io.TextIOWrapper(file, encoding, "surrogateescape", newline)
    try:
        yield text
    finally:
        text.detach()


@contextmanager
def _copy(file: IO[bytes]) -> Iterator[IO[bytes]]:
    with TemporaryFile() as copy:
        shutil.copyfileobj(file, copy)
        copy.seek(0)
        yield copy
