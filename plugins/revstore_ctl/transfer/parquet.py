"""Writes and reads exports as Parquet, with the columns of ``to_arrow``."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import IO

from revstore import KeyValue
from revstore.client.raw import make_pair
from revstore.errors import ConfigError, PluginError
from revstore.interfaces.plugin_tools import escape, install_hint
from revstore_ctl.queries.reading import Pairs
from revstore_ctl.transfer.records import Record, make_record

try:
    import pyarrow as arrow
    from pyarrow import parquet
except ImportError as exc:
    raise PluginError(f"Parquet needs pyarrow: {install_hint('arrow')}") from exc

from revstore.client.raw import pairs_table

GROUP_BYTES = 8 << 20
_ROW_BYTES = 200
_BATCH_ROWS_MAX = 4096


@contextmanager
def open_writer(file: IO[bytes], revision: int) -> Iterator[Callable[[Pairs], None]]:
    """Yield a function that writes pairs; it buffers one row group at a time."""
    schema = pairs_table([], None).schema.with_metadata({"revision": str(revision)})
    group: list[KeyValue] = []
    size = 0

    def write(pairs: Pairs) -> None:
        nonlocal size
        for pair in map(make_pair, pairs):
            group.append(pair)
            size += len(pair.key) + len(pair.value) + _ROW_BYTES
            if size >= GROUP_BYTES:
                writer.write_table(pairs_table(group, None))
                group.clear()
                size = 0

    with parquet.ParquetWriter(
        file, schema, compression="zstd", use_dictionary=False, write_page_checksum=True
    ) as writer:
        yield write
        if group:
            writer.write_table(pairs_table(group, None))


def read_records(file: IO[bytes], source: str) -> Iterator[Record]:
    """Yield each row's record. Columns may be binary or text. Raises: ConfigError."""
    number = 0
    try:
        reader = parquet.ParquetFile(file, page_checksum_verification=True)
        if len(set(names := reader.schema_arrow.names)) < len(names):
            raise ConfigError(f"{source} has two columns with the same name")
        for group in range(reader.num_row_groups):
            for batch in reader.iter_batches(
                _BATCH_ROWS_MAX, [group], use_threads=False
            ):
                for fields in batch.to_pylist():
                    number += 1
                    fields.pop("__index_level_0__", None)  # pandas adds it.
                    yield make_record(number, fields)
    except (arrow.ArrowException, OSError) as exc:
        reason = escape(str(exc).strip())  # It may quote the file's bytes.
        raise ConfigError(f"{source} is not a valid Parquet file: {reason}") from exc
    except ValueError as exc:
        raise ConfigError(f"{source}, row {number}: {exc}") from exc
