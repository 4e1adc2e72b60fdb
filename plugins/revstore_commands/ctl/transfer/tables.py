r"""Writes and reads CSV, which may pass through a spreadsheet.

A spreadsheet runs formulas, converts numbers and dates, and rewrites line breaks, even
in quotes. So an export's cells begin with an apostrophe and use ``\xNN`` escapes, and
each row has a checksum. Cells in the plain columns ``key`` and ``value`` are literal.
"""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, NamedTuple
from zlib import crc32

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import did_you_mean, escape, unescape
from revstore.proto.kv_pb2 import KeyValue
from revstore_commands.ctl.transfer.csv_lines import Lines
from revstore_commands.ctl.transfer.findings import Findings
from revstore_commands.ctl.transfer.records import (
    ESCAPED_CHARACTERS_MAX,
    FIELDS,
    REVISION_FIELDS,
    Exportable,
    Origin,
    Parsed,
    Record,
    parse_fields,
    unknown_field,
)
from revstore_commands.ctl.transfer.text import Text

COLUMNS = ("key_escaped", "value_escaped", *REVISION_FIELDS, "lease", "ttl", "checksum")
SEPARATORS = ",;\t|"
SHEET_ROWS_MAX = 1 << 20
CELL_CHARACTERS_MAX = 32_767
TOO_LARGE = (
    f"Excel cuts cells at {CELL_CHARACTERS_MAX:,} characters and sheets at "
    f"{SHEET_ROWS_MAX:,} rows, so do not open this file in a spreadsheet"
)
HEADER_LINES_MAX = 50
_FENCE = "```"
_COMMENT = re.compile(r"\ufeff*#\s*\S")
"""A first cell that is only ``#`` heads a column of row numbers."""
# With another separator, a spreadsheet starts a cell after ";". Some trim spaces, and
# some drop the first apostrophe, after which a second one would be taken for it.
_FRAGILE = re.compile(r";|^[' ]| \Z")
_PIECE = re.compile(r".{1,65536}[^\\]*", re.DOTALL)
"""A part of a cell that ends before an escape."""
_NUMBER = re.compile(r"[\d\s.,']*(?:[Ee]\+\d+)?")
"""An empty cell, or a number as any spreadsheet formats it."""
_RULE = re.compile(r"\s*(?::?-+:?\s*)?")
_TOTAL = re.compile(r"(?i)\s*(?:(?:grand |sub)?totals?|sum):?\s*")


class Header(NamedTuple):
    """The row that names the columns."""

    line: int
    separator: str
    is_spaced: bool = False
    """True if a space follows each separator, as in ``key, value``."""


def encode_header(separator: str) -> bytes:
    """Return the first line. Without a byte order mark, Excel does not assume UTF-8."""
    return f"\ufeff{separator.join(COLUMNS)}\r\n".encode()


def encode_row(item: Exportable, separator: str) -> bytes:
    """Return a pair's line."""
    pair, ttl_s = item
    csv.writer(text := io.StringIO(), delimiter=separator).writerow(
        [
            _text_cell(pair.key),
            _text_cell(pair.value),
            *(getattr(pair, name) for name in REVISION_FIELDS),
            f"'{pair.lease:x}" if pair.lease else "",
            ttl_s,
            _checksum(Record(0, pair.key, pair.value, pair.lease, ttl_s)),
        ]
    )
    return text.getvalue().encode()


def has_long_cell(pair: KeyValue) -> bool:
    """Return True if a spreadsheet would cut the key or the value."""
    return any(
        4 * len(raw) >= CELL_CHARACTERS_MAX < len(_text_cell(raw))
        for raw in (pair.key, pair.value)
    )


def find_header(head: str) -> Header | None:
    """Return the first line that names a column for keys and one for values.

    ``csv.Sniffer`` fails on a title row, and takes an export's apostrophes for quotes.
    """
    lines = islice(io.StringIO(head, newline=""), HEADER_LINES_MAX)
    for number, line in enumerate(lines, start=1):
        for separator in SEPARATORS:
            with suppress(csv.Error):
                cells = next(csv.reader([line], delimiter=separator), [])
                names = {re.sub("_(base64|escaped)$", "", _name(c)) for c in cells}
                if names >= {"key", "value"} and not _COMMENT.match(cells[0]):
                    is_spaced = all(cell[:1] in ("", " ") for cell in cells[1:])
                    return Header(number, separator, is_spaced)
    return None


def read_table(text: Text, header: Header, findings: Findings) -> Iterator[Parsed]:
    """Yield each row's record. Raises: ConfigError."""
    csv.field_size_limit(ESCAPED_CHARACTERS_MAX)
    source = text.source
    lines = Lines(text, header.separator, header.is_spaced)
    rows = csv.reader(
        lines,
        delimiter=header.separator,
        strict=True,
        skipinitialspace=header.is_spaced,
    )
    if header.is_spaced:
        findings.warn(
            "has spaces after its separators, which are dropped outside quotes"
        )
    columns = None
    number = 1
    has_ended = False
    try:
        for cells in rows:
            lines.end_row()
            if not any(cell.strip() for cell in cells):
                pass
            elif has_ended:
                raise ValueError("remove what follows the Markdown fence")
            elif len(cells) == 1 and cells[0].startswith(_FENCE):
                has_ended = columns is not None
            elif columns is not None:
                yield columns.parse(number, cells)
            elif number == header.line:
                columns = _Columns(cells, findings)
            elif rows.line_num >= header.line:
                raise ValueError(
                    f"the header (line {header.line}) is inside this row's quotes; close them above it"
                )
            elif not re.match(r"\ufeff*sep=", cells[0]):  # Excel's hint.
                _check_is_title(cells, header)
                findings.warn("has text above the header, which is skipped", number)
            number = rows.line_num + 1
    except csv.Error as exc:
        raise ConfigError(
            f'{source}, line {number}: invalid CSV ({exc}); close each quote, and write "" '
            "for a quote inside quotes"
        ) from exc
    except ValueError as exc:
        raise ConfigError(f"{source}, line {number}: {exc}") from exc


def _check_is_title(cells: list[str], header: Header) -> None:
    """Raise ValueError if a row above the header could be data."""
    first, *others = filter(None, map(str.strip, cells))
    # etcdctl prints a key on a line of its own, and its value may be a table.
    may_be_key = first.startswith("/") or (len(cells) == 1 and " " not in first)
    if not first.startswith("#") and (others or may_be_key):
        raise ValueError(
            f"{first[:80]!r} is above the header (line {header.line}), and may be a "
            "title or a key; begin the line with # to skip it, or move it below the header"
        )


class _Columns:
    """Converts rows to records. Methods raise ValueError."""

    def __init__(self, header: list[str], findings: Findings) -> None:
        self._names = list(map(_name, header))
        while not self._names[-1]:
            self._names.pop()
        self._is_padded = any(cell != cell.strip() for cell in header)
        self._findings = findings
        self._is_first_row = True
        named = list(filter(None, self._names))
        self._header_cells = len(header)
        self._ignored = set(named) - FIELDS - set(COLUMNS)
        for name in sorted(self._ignored):
            if did_you_mean(name[:80], FIELDS):
                raise ValueError(f"{unknown_field(name)} Rename or remove the column")
            findings.warn(f"has the column {name[:80]!r}, which is not imported")
        if len({name.removesuffix("_escaped") for name in named}) < len(named):
            raise ValueError("a column appears twice")

    def parse(self, number: int, cells: list[str]) -> Parsed:
        row = self._by_name(cells)
        self._check_is_record(number, row)
        escaped_origin = Origin.EXPORT if "checksum" in row else Origin.KNOWN
        checksum, origin = row.pop("checksum", "").strip(), Origin.OTHER
        fields: dict[str, Any] = {name: cell or None for name, cell in row.items()}
        for name in ("key", "value"):
            if f"{name}_escaped" in row:
                del fields[f"{name}_escaped"]
                fields[name] = _cell_bytes(row[f"{name}_escaped"])
                origin = escaped_origin
            elif not fields.get(f"{name}_base64"):
                fields[name] = self._literal(number, row.get(name, ""))
        fields["lease"] = row.get("lease", "").strip().removeprefix("'")
        parsed = parse_fields(number, fields, origin)
        if checksum and checksum != _checksum(parsed.record):
            raise ValueError(
                "the row has changed since the export; if you edited it, empty its "
                "checksum cell, or else a spreadsheet has converted or cut it"
            )
        return parsed

    def _check_is_record(self, number: int, row: dict[str, str]) -> None:
        """Detect shifted cells, rules and totals, unless a checksum will do that."""
        is_first_row, self._is_first_row = self._is_first_row, False
        if row.get("checksum", "").strip():
            return
        key = row.get("key_escaped", row.get("key", ""))
        if is_first_row and key and all(map(_RULE.fullmatch, row.values())):
            raise ValueError(
                "this is the rule under a heading, as in Markdown; remove this line"
            )
        if is_first_row and not (key or row.get("key_base64")):
            raise ValueError("the key is empty; if this row has units, remove it")
        if row.get("value_escaped") == "" and key[:1] not in ("", "'"):
            raise ValueError(
                "this looks like a total or a note; remove the row, or begin the key "
                "with an apostrophe to import it with an empty value"
            )
        if _TOTAL.fullmatch(key):
            self._findings.warn("has what looks like a total, which is kept", number)
        if key.startswith("#"):
            self._findings.warn("has what looks like a comment, which is kept", number)
        for name in REVISION_FIELDS:
            if not _NUMBER.fullmatch(row.get(name, "")):
                raise ValueError(
                    f"the {name} is not a number; put a value that contains the "
                    "separator in quotes"
                )

    def _by_name(self, cells: list[str]) -> dict[str, str]:
        names, width = self._names, len(self._names)
        if len(cells) < width:
            raise ValueError(
                f"the CSV header has {width} cells, but this row has fewer"
            )
        row = dict(zip(names, cells, strict=False))
        if all(cell.lower().strip('\ufeff "') == name for name, cell in row.items()):
            raise ValueError("the header appears again; remove this line")
        if not names[0] and cells[0].strip():
            raise ValueError(
                "the first column has no name; if it numbers the rows, remove it, or "
                "name it 'row' to skip it"
            )
        unnamed = [c for n, c in enumerate(cells) if n >= width or not names[n]]
        # The end of a value that lacks its quotes would vanish in an ignored column.
        is_shifted = self._ignored and len(cells) > self._header_cells
        if is_shifted or any(cell.strip() for cell in unnamed):
            raise ValueError(
                "a cell has no column in the CSV header; put a value that contains the "
                "separator in quotes, with no space before them"
            )
        for name in ("", *self._ignored):
            row.pop(name, None)
        return row

    def _literal(self, number: int, cell: str) -> str:
        if cell != cell.strip(" \t\xa0"):
            if self._is_padded:
                raise ValueError(
                    "spaces around a cell would be imported; remove those of the header "
                    "to confirm that, or else remove all of them"
                )
            self._findings.warn("has spaces around a cell, which are kept", number)
        self._findings.note_invisible(cell, number)
        return cell


def _name(cell: str) -> str:
    return cell.lstrip("\ufeff").strip().strip('"').lower().replace(" ", "_")


def _text_cell(raw: bytes) -> str:
    text = _FRAGILE.sub(lambda match: f"\\x{ord(match[0]):02x}", escape(raw))
    return f"'{text}" if text else ""


def _cell_bytes(cell: str) -> bytes:
    text = cell.removeprefix("'")
    if len(text) <= CELL_CHARACTERS_MAX:
        return unescape(text)
    # Each escape takes over 100 bytes of memory until ``unescape`` returns.
    return b"".join(unescape(piece[0]) for piece in _PIECE.finditer(text))


def _checksum(record: Record) -> str:
    numbers = f"{len(record.key)} {record.lease} {record.ttl_s} ".encode()
    return f"crc{crc32(record.value, crc32(numbers + record.key)):08x}"
