"""Writes and reads exports as Parquet: the columns of ``to_arrow``, and ``ttl``."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import IO

from revstore.client.raw import make_pair
from revstore.errors import ConfigError, PluginError
from revstore.interfaces.plugin_tools import escape, install_hint
from revstore_commands.ctl.transfer.records import (
    FIELDS,
    RECORD_CHARACTERS_MAX,
    TOO_LARGE,
    Exportable,
    Origin,
    Parsed,
    parse_fields,
    unknown_field,
)

try:
    # This goes first, because it checks that the processor can run pyarrow.
    from revstore.client.raw import pairs_table  # isort: skip
    import pyarrow as arrow
    from pyarrow import parquet
except ImportError as exc:
    raise PluginError(f"Parquet needs pyarrow: {install_hint('arrow')}") from exc

GROUP_BYTES = 8 << 20
_ROW_BYTES = 200
_BUFFER_BYTES = 1 << 20
_BATCH_ROWS_MAX = 32
_BATCH_BYTES_MAX = 256 << 20
_PANDAS_INDEX = "__index_level_0__"


@contextmanager
def open_writer(
    file: IO[bytes], revision: int
) -> Iterator[Callable[[Exportable], None]]:
    """Yield a function that writes a pair; it buffers one row group at a time."""
    schema = _table([]).schema.with_metadata({"revision": str(revision)})
    group: list[Exportable] = []
    size = 0

    def write(item: Exportable) -> None:
        nonlocal size
        group.append(item)
        size += len(item[0].key) + len(item[0].value) + _ROW_BYTES
        if size >= GROUP_BYTES:
            writer.write_table(_table(group))
            group.clear()
            size = 0

    with parquet.ParquetWriter(
        file, schema, compression="zstd", use_dictionary=False, write_page_checksum=True
    ) as writer:
        yield write
        if group:
            writer.write_table(_table(group))


def _table(items: list[Exportable]) -> arrow.Table:
    ttls = arrow.array([ttl_s for _, ttl_s in items], arrow.int64())
    pairs = [make_pair(pair) for pair, _ in items]
    return pairs_table(pairs, None).append_column("ttl", ttls)


def read_records(file: IO[bytes], source: str) -> Iterator[Parsed]:
    """Yield each row's record. Columns may be binary or text. Raises: ConfigError."""
    number = 0
    try:
        reader = parquet.ParquetFile(
            file,
            buffer_size=_BUFFER_BYTES,
            pre_buffer=False,
            page_checksum_verification=True,
        )
        _check_columns(reader, source)
        is_export = "version" in reader.schema_arrow.names and b"revision" in (
            reader.schema_arrow.metadata or {}
        )
        binary_origin = Origin.EXPORT if is_export else Origin.KNOWN
        for group in range(reader.num_row_groups):
            rows = _batch_rows(reader.metadata.row_group(group), source)
            for batch in reader.iter_batches(rows, [group], use_threads=False):
                for fields in batch.to_pylist():
                    number += 1
                    fields.pop(_PANDAS_INDEX, None)
                    is_text = isinstance(fields.get("key"), str)
                    origin = Origin.OTHER if is_text else binary_origin
                    yield parse_fields(number, fields, origin)
    except (arrow.ArrowException, OSError) as exc:
        reason = escape(str(exc).strip())  # It may quote the file's bytes.
        raise ConfigError(f"{source} is not a valid Parquet file: {reason}") from exc
    except OverflowError as exc:
        raise ConfigError(
            f"{source} has a date or time that is out of range; keys and values must be "
            "text or binary"
        ) from exc
    except ValueError as exc:
        raise ConfigError(f"{source}, row {number}: {exc}") from exc


def _check_columns(reader: parquet.ParquetFile, source: str) -> None:
    """Reject the columns that no record can have, before they are unpacked."""
    names = reader.schema_arrow.names
    if len(set(names)) < len(names):
        raise ConfigError(f"{source} has two columns with the same name")
    if unknown := set(names) - FIELDS - {_PANDAS_INDEX}:
        raise ConfigError(f"{source}: {unknown_field(min(unknown))}")
    for column in reader.schema:
        if column.path not in names or column.max_repetition_level:
            raise ConfigError(
                f"{source} has a list or a structure in the column "
                f"{column.path.partition('.')[0]}; keys and values must be text or binary"
            )


def _batch_rows(group: parquet.RowGroupMetaData, source: str) -> int:
    """Return the number of rows that are safe to unpack at once."""
    # A repeated value is stored once, so each row may be as large as the whole group.
    columns = map(group.column, range(group.num_columns))
    size = 1 + sum(int(column.total_uncompressed_size) for column in columns)
    if size > max(group.num_rows, 1) * RECORD_CHARACTERS_MAX:
        raise ConfigError(f"{source}: {TOO_LARGE}")
    return max(1, min(_BATCH_ROWS_MAX, _BATCH_BYTES_MAX // size))
