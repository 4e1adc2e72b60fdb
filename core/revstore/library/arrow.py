"""Conversion of key-value pairs and events to Arrow tables."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import date, datetime, timedelta
from typing import TYPE_CHECKING, Any

import msgspec

from revstore.errors import CodecError, PluginError
from revstore.library.values import KeyValue, WatchEvent

if TYPE_CHECKING:
    import pyarrow


def pairs_table(pairs: Sequence[KeyValue[Any]], codec: object) -> pyarrow.Table:
    """Return a table with a row for each pair.

    Raises: PluginError: pyarrow is not installed.
    """
    arrow = _import()
    return arrow.table(_columns(arrow, pairs, codec))


def events_table(events: Sequence[WatchEvent[Any]], codec: object) -> pyarrow.Table:
    """Return a table with a row for each event; the value of a delete is null.

    Raises: PluginError: pyarrow is not installed.
    """
    arrow = _import()
    types = arrow.array([event.type.value for event in events], arrow.string())
    columns = _columns(arrow, [event.kv for event in events], codec)
    return arrow.table(
        {"revision": columns.pop("mod_revision"), "type": types} | columns
    )


def _columns(
    arrow: Any, pairs: Sequence[KeyValue[Any]], codec: object
) -> dict[str, Any]:
    values = [pair.value if pair.version else None for pair in pairs]
    columns = {
        "key": arrow.array([pair.key for pair in pairs], arrow.binary()),
        "value": _value_column(arrow, values, codec),
    }
    for name in ("create_revision", "mod_revision", "version", "lease"):
        numbers = [getattr(pair, name) for pair in pairs]
        columns[name] = arrow.array(numbers, arrow.int64())
    return columns


def _value_column(arrow: Any, values: list[Any], codec: object) -> Any:
    if codec is None:
        return arrow.array(values, arrow.binary())
    builtins = msgspec.to_builtins(
        values, builtin_types=(bytes, date, datetime, timedelta)
    )
    try:
        declared = msgspec.inspect.type_info(getattr(codec, "value_type", Any))
        arrow_type = _arrow_type(arrow, declared)
    except (KeyError, RecursionError):
        arrow_type = None  # Arrow infers it from the values.
    try:
        return arrow.array(builtins, arrow_type)
    except (arrow.ArrowException, OverflowError) as exc:
        raise CodecError(
            f"the values do not fit into one Arrow column ({exc}); "
            "store.plain.to_arrow() exports them as bytes"
        ) from exc


def _arrow_type(arrow: Any, declared: Any) -> Any:
    """Convert a type of ``msgspec.inspect``. Raises: KeyError: unknown type."""
    types = msgspec.inspect
    match declared:
        case types.UnionType(types=(only, types.NoneType())):
            return _arrow_type(arrow, only)
        case types.CollectionType():
            return arrow.list_(_arrow_type(arrow, declared.item_type))
        case (
            types.DataclassType()
            | types.TypedDictType()
            | types.StructType(array_like=False)
        ):
            fields = declared.fields
            return arrow.struct(
                [(f.encode_name, _arrow_type(arrow, f.type)) for f in fields]
            )
        case _:
            return _scalar_types(arrow)[type(declared)]


def _scalar_types(arrow: Any) -> dict[type, Any]:
    types = msgspec.inspect
    return {
        types.BoolType: arrow.bool_(),
        types.IntType: arrow.int64(),
        types.FloatType: arrow.float64(),
        types.StrType: arrow.string(),
        types.BytesType: arrow.binary(),
        types.DateType: arrow.date32(),
        types.DateTimeType: arrow.timestamp("us", "UTC"),
        types.TimeDeltaType: arrow.duration("us"),
    }


def _import() -> Any:
    try:
        import pyarrow
    except ImportError as exc:
        raise PluginError("tables need pyarrow: pip install 'revstore[arrow]'") from exc
    return pyarrow
