"""Conversion of key-value pairs and events to Arrow tables."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import date, datetime, timedelta
from typing import Any

import msgspec
from msgspec import inspect as types

from revstore.common.extras import arrow_obstacle, install_hint
from revstore.errors import CodecError, PluginError
from revstore_library.store.pydantic_values import has_model, to_plain
from revstore_library.store.values import KeyValue, WatchEvent

if _obstacle := arrow_obstacle():
    raise PluginError(_obstacle)
try:
    import pyarrow as arrow
except ImportError as exc:
    raise PluginError(
        f"Parquet or to_arrow needs pyarrow: {install_hint('arrow')}"
    ) from exc

_SCALAR_TYPES: dict[type, Any] = {
    types.BoolType: arrow.bool_(),
    types.IntType: arrow.int64(),
    types.FloatType: arrow.float64(),
    types.StrType: arrow.string(),
    types.BytesType: arrow.binary(),
    types.DateType: arrow.date32(),
    types.DateTimeType: arrow.timestamp("us", "UTC"),
    types.TimeDeltaType: arrow.duration("us"),
}


def pairs_table(pairs: Sequence[KeyValue[Any]], codec: object) -> arrow.Table:
    return arrow.table(_columns(pairs, codec))


def events_table(events: Sequence[WatchEvent[Any]], codec: object) -> arrow.Table:
    """Return a table with one row per event; deletes have a null value."""
    kinds = arrow.array([event.type.value for event in events], arrow.string())
    columns = _columns([event.kv for event in events], codec)
    revisions = columns.pop("mod_revision")
    return arrow.table({"revision": revisions, "type": kinds, **columns})


def _columns(pairs: Sequence[KeyValue[Any]], codec: object) -> dict[str, Any]:
    values = [pair.value if pair.version else None for pair in pairs]
    columns = {
        "key": arrow.array([pair.key for pair in pairs], arrow.binary()),
        "value": _value_column(values, codec),
    }
    for name in ("create_revision", "mod_revision", "version", "lease"):
        numbers = [getattr(pair, name) for pair in pairs]
        columns[name] = arrow.array(numbers, arrow.int64())
    return columns


def _value_column(values: list[Any], codec: object) -> Any:
    if codec is None:
        return arrow.array(values, arrow.binary())
    declared = getattr(codec, "value_type", Any)
    builtins = msgspec.to_builtins(
        values,
        builtin_types=(bytes, date, datetime, timedelta),
        enc_hook=to_plain if has_model(declared) else None,
    )
    try:
        arrow_type = _arrow_type(types.type_info(declared))
    except (KeyError, RecursionError, TypeError):
        arrow_type = None  # Arrow infers it from the values.
    try:
        return arrow.array(builtins, arrow_type)
    except (arrow.ArrowException, OverflowError) as exc:
        raise CodecError(
            f"the values do not fit into one Arrow column ({exc}); "
            "store.plain.to_arrow() exports them as bytes"
        ) from exc


def _arrow_type(declared: Any) -> Any:
    """Convert a ``msgspec.inspect`` type; raise KeyError if there is no equivalent."""
    match declared:
        case types.UnionType(types=(only, types.NoneType())):
            return _arrow_type(only)
        case types.CollectionType():
            return arrow.list_(_arrow_type(declared.item_type))
        case (
            types.DataclassType()
            | types.TypedDictType()
            | types.StructType(array_like=False)
        ):
            fields = declared.fields
            return arrow.struct([(f.encode_name, _arrow_type(f.type)) for f in fields])
        case _:
            return _SCALAR_TYPES[type(declared)]
