"""Chooses an export's format from its file name, and protects what the file holds."""

from __future__ import annotations

import os
import re
import shlex
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import IO, NamedTuple

from revstore.errors import ConfigError, StorageError, UsageError
from revstore.interfaces.plugin_tools import (
    escape,
    file_kind,
    sync_directory,
    sync_file,
)
from revstore_commands.ctl.transfer.findings import Findings
from revstore_commands.ctl.transfer.formats import read_file
from revstore_commands.ctl.transfer.records import Origin

FORMATS = ("jsonl", "json", "csv", "tsv", "parquet")
_EXTENSIONS = {name: name for name in FORMATS} | {"ndjson": "jsonl", "pq": "parquet"}
_OTHER_EXTENSIONS = {
    "xlsx xls ods": "spreadsheets open a .csv file",
    "zip tar tgz zst zstd xz bz2 lz4 7z": "a .jsonl.gz file is compressed",
    "db snap snapshot sqlite sqlite3": "'revstore ctl snapshot save' writes a backup",
    "yaml yml toml ini env properties xml html pdf sql arrow feather avro orc": (
        "use .jsonl, .csv or .parquet"
    ),
}
_DESCRIPTOR = re.compile(r"/dev/std(out|err)|/(dev|proc/\w+)/fd/\d+")


class Format(NamedTuple):
    """The form of an export."""

    name: str = "jsonl"
    is_gzip: bool = False
    warning: str = ""


def is_standard_output(file: str) -> bool:
    """Return True for another name of standard output, such as /dev/stdout."""
    with suppress(OSError, ValueError):
        return os.path.samestat(os.stat(file), os.fstat(sys.stdout.fileno()))
    return False


def check_is_file_name(file: str) -> None:
    """Raise UsageError for a directory, or for what looks like a prefix."""
    if not file or file.endswith("/") or os.path.isdir(file):
        raise UsageError(f"'{escape(file)}' is not a file name; {prefix_advice(file)}")


def check_is_outside(file: str, source: str) -> None:
    """Raise UsageError if the export would write to the backup or directory it reads."""
    # Before Python 3.13, ``Path.resolve`` raises RuntimeError for a loop of links.
    if source and Path(os.path.realpath(file)).is_relative_to(os.path.realpath(source)):
        raise UsageError(f"{escape(file)} is in the source; choose another name")


def prefix_advice(prefix: str) -> str:
    """Return the command that exports the keys under ``prefix``."""
    command = f"revstore ctl export keys.jsonl --prefix {escape(shlex.quote(prefix))}"
    return f"to export the keys under that prefix, run: {command}"


def choose_format(file: str, chosen: str | None) -> Format:
    """Return the format of --format or of the extension. Raises: UsageError."""
    name = Path(file).name.lower()
    is_gzip = name.endswith(".gz")
    extension = Path(name.removesuffix(".gz")).suffix[1:]
    if chosen is not None:
        # Parquet compresses its pages itself.
        return Format(chosen, is_gzip and chosen != "parquet")
    for extensions, advice in _OTHER_EXTENSIONS.items():
        if extension in extensions.split():
            raise UsageError(
                f"export does not write .{extension} files; {advice}; or keep the name "
                "and choose a --format"
            )
    if extension == "json":
        warning = (
            f"{escape(file)} has one JSON object per line; --format=json writes an array, "
            "and --format=jsonl confirms the lines"
        )
        return Format("jsonl", is_gzip, warning)
    if is_gzip and _EXTENSIONS.get(extension) == "parquet":
        raise UsageError("Parquet is already compressed; omit .gz from the name")
    return Format(_EXTENSIONS.get(extension, "jsonl"), is_gzip)


def check_is_replaceable(path: Path) -> None:
    """Raise ConfigError if a file has content that does not begin as an export does."""
    if not path.exists() or _is_stream(path) or _is_export(path):
        return
    kind = file_kind(path).partition(";")[0]
    if kind.startswith("an export"):
        kind = "a list of keys that is damaged, edited or from another program"
    raise ConfigError(
        f"{escape(str(path))} exists, and is not a readable export: it is {kind}; "
        "choose another name, or replace it with --force"
    )


def _is_export(path: Path) -> bool:
    findings = Findings()
    try:
        with path.open("rb") as file, closing(read_file(file, "", findings)) as read:
            first = next(read, None)
    except (ConfigError, OSError):
        return False
    return first.origin is Origin.EXPORT if first else not findings.is_from_get


def _is_stream(path: Path) -> bool:
    """Return True for a device, a pipe, or a file that the shell has opened."""
    is_descriptor = _DESCRIPTOR.fullmatch(os.path.abspath(path)) is not None
    return is_descriptor or (path.exists() and not path.is_file())


@contextmanager
def replace_file(path: Path) -> Iterator[IO[bytes]]:
    """Yield a private file that replaces ``path`` if the block succeeds.

    A device or a pipe is written directly. Raises: StorageError.
    """
    try:
        if _is_stream(path):
            with path.open("ab") as stream:
                yield stream
            return
        with suppress(FileNotFoundError):
            path.stat()  # Raises for a loop of links.
        target = path.resolve()
        handle, partial = tempfile.mkstemp(".part", f"{target.name}.", target.parent)
        try:
            with open(handle, "wb") as file:
                yield file
                file.flush()
                sync_file(handle)
            os.replace(partial, target)
        finally:
            Path(partial).unlink(missing_ok=True)
        sync_directory(target.parent)
    except OSError as exc:
        problem = f"{path} cannot be written: {exc.strerror or exc}"
        raise StorageError(escape(problem)) from exc
