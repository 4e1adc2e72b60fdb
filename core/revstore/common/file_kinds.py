"""Recognises files and directories, so that a command can say what it was given."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path

from revstore.common.terminal import escape

BACKUP_KIND = "a backup or a bbolt database, which 'revstore restore' reads"
EXPORT_KIND = "an export, which 'revstore ctl import' reads"
UNKNOWN_KIND = "data of an unknown kind"
TEXT_KIND = "a text file"
_MEMBER = "a revstore data directory, which 'revstore check' reads"
_EXPORT = rb'[\s\[{"\xef\xbb\xbf]*(key(_\w+)?(":.*"|"?[,;\t]"?)value|header":.*"rev)'
_SIGNATURES = {
    rb"RVSTDUMP|(.{4096}|.{16384}|.{65536})?.{16}\xed\xda\x0c\xed": BACKUP_KIND,
    rb".{8}\x08\x04\x10": "a WAL segment, which is one file of a data directory",
    rb".{16}\xde\xc0\xef\xbe": "an LMDB file, which is one file of a data directory",
    rb"revstore-archive \d": "one object of an archive",
    rb"\x1f\x8b\x08": "a gzip file; unpack it first",
    rb"\x28\xb5\x2f\xfd": "a zstd file; unpack it first",
    rb"\xfd7zXZ|BZh\d1AY|\x04\x22\x4d\x18": "an xz, bzip2 or LZ4 file; unpack it first",
    rb"PK\x03\x04.*(xl/|\.spreadsheet)|\xd0\xcf\x11\xe0": "a spreadsheet (xlsx, xls or ods)",
    rb"PK\x03\x04": "a zip file; unpack it first",
    rb".{257}ustar(\0|  \0)": "a tar file; unpack it first",
    rb"SQLite format 3\0": "an SQLite database",
    rb"%PDF-|\x89PNG|\xff\xd8\xff": "a PDF document or an image",
    rb"PAR1": "a Parquet file; 'revstore ctl import' reads exports",
    _EXPORT: EXPORT_KIND,
    rb"\Z": "an empty file",
    # A run of one byte is not text, but an erased block.
    rb"(?!(.)\1{511})([^\0-\x08\x0e-\x19]+|(\xff\xfe|\xfe\xff).*)\Z": TEXT_KIND,
}
_CONTENTS = {
    "member/*/directory.id": _MEMBER,
    "revstore.json": _MEMBER,
    "member/snap/db": "etcd's data directory, which 'revstore migrate' converts",
    "????????T??????.???Z-*": "an archive, whose URL is file://{}",
    "wal/*.wal": "a part of a data directory; name the directory that contains it",
    "*.wal": "a directory of WAL segments, which is a part of a data directory",
    "*": "an ordinary directory",
}


def content_kind(head: bytes) -> str:
    """Describe the data that begins with ``head``; 128 KiB are enough."""
    kinds = (kind for rule, kind in _SIGNATURES.items() if re.match(rule, head, re.S))
    return next(kinds, UNKNOWN_KIND)


def file_kind(path: Path) -> str:
    """Describe a path, in words that follow "it is". A pipe is not read."""
    with suppress(OSError):
        if path.is_dir():
            kinds = (kind for rule, kind in _CONTENTS.items() if any(path.glob(rule)))
            return escape(next(kinds, "an empty directory").format(path.absolute()))
        if not path.is_file():
            return "a pipe or a device" if path.exists() else "missing"
        with path.open("rb") as file:
            return content_kind(file.read(128 << 10))
    return UNKNOWN_KIND


def wrong_kind(path: Path, wanted: str) -> str:
    """Return the message for a path that is not what a command needs."""
    return f"{escape(str(path))} is not {wanted}: it is {file_kind(path)}"
