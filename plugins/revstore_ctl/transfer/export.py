"""Writes the keys under a prefix, at one revision, as JSON lines or Parquet."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, aclosing, contextmanager
from pathlib import Path
from typing import IO, NamedTuple

from revstore.client import AsyncClient
from revstore.client.raw import make_span
from revstore.errors import StorageError
from revstore.interfaces.plugin_tools import sync_directory, sync_file
from revstore_ctl.progress import Progress, no_progress
from revstore_ctl.queries.reading import Pairs, current_revision, read_pairs
from revstore_ctl.transfer.records import encode_line


class Exported(NamedTuple):
    """The result of an export."""

    revision: int
    keys: int
    leased_keys: int


async def export_keys(
    client: AsyncClient,
    file: IO[bytes],
    prefix: bytes = b"",
    *,
    revision: int = 0,
    as_parquet: bool = False,
    progress: Progress = no_progress,
) -> Exported:
    """Write the keys in key order.

    Raises:
        CompactedError: the revision was compacted, possibly during the export.
    """
    span = make_span(None, prefix, None, None)
    revision = revision or await current_revision(client, span)
    keys = leased_keys = 0
    with (_parquet_writer if as_parquet else _lines_writer)(file, revision) as write:
        async with aclosing(read_pairs(client, span, revision)) as blocks:
            async for pairs in blocks:
                write(pairs)
                keys += len(pairs)
                leased_keys += sum(pair.lease != 0 for pair in pairs)
                progress("exporting keys", keys)
    file.flush()
    return Exported(revision, keys, leased_keys)


@contextmanager
def replace_file(path: Path) -> Iterator[IO[bytes]]:
    """Yield a private file that replaces ``path`` if the block succeeds.

    A device or a pipe is written directly. Raises: StorageError.
    """
    try:
        if path.exists() and not path.is_file():
            with path.open("wb") as stream:
                yield stream
            return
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
        raise StorageError(f"{path} cannot be written: {exc.strerror or exc}") from exc


@contextmanager
def _lines_writer(file: IO[bytes], revision: int) -> Iterator[Callable[[Pairs], None]]:
    yield lambda pairs: file.writelines(map(encode_line, pairs))


def _parquet_writer(
    file: IO[bytes], revision: int
) -> AbstractContextManager[Callable[[Pairs], None]]:
    from revstore_ctl.transfer.parquet import open_writer

    return open_writer(file, revision)
