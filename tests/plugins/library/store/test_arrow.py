"""Tests for the Arrow schema of typed values."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from datetime import UTC, date, datetime

import pytest

import revstore
from revstore.codecs import Json
from revstore.errors import CodecError


@dataclass
class Reading:
    day: date
    times: list[datetime]
    note: str | None


def test_schema_is_independent_of_values(revstore_store: revstore.Store) -> None:
    """An empty table has the same schema as one with values, and dates stay dates."""
    store = revstore_store.with_codec(Json(Reading))
    empty = store.to_arrow()
    reading = Reading(date(2020, 1, 2), [datetime(2020, 1, 2, tzinfo=UTC)], None)
    store.put("a", reading)
    assert store.to_arrow().schema == empty.schema
    store.delete("a")
    assert store.to_arrow(since=0)["value"].to_pylist() == [asdict(reading), None]


def test_other_types_are_inferred(revstore_store: revstore.Store) -> None:
    """Values without a common type raise an error that suggests a workaround."""
    store = revstore_store.with_codec(Json())
    store.put("a", {"n": 1})
    assert store.to_arrow()["value"].to_pylist() == [{"n": 1}]
    store.put("b", "text")
    with pytest.raises(CodecError, match="as bytes"):
        store.to_arrow()
