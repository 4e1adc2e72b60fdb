"""A codec returns what was stored, or else refuses the write."""

import math
import pickle
import re
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore.codecs import Json, MsgPack, Text
from revstore.errors import CodecError
from revstore_library.store.conversion import CodecConverter
from revstore_library.store.round_trip import RoundTrip


@dataclass
class Box:
    content: Any


@dataclass
class LabelledBox(Box):
    label: str


@dataclass(frozen=True)
class FrozenBox:
    content: Any


@dataclass(eq=False)
class Visit:
    day: date
    guests: int = 1


@dataclass
class Reading:
    """Its ``==`` overlooks the contents."""

    content: Any = field(compare=False)


@dataclass
class Row:
    content: Any
    id: int = 0

    __hash__ = None

    def __eq__(self, other):
        return self.id == other.id


@dataclass
class Table:
    """Its ``==`` relies on one that overlooks the contents."""

    content: list[Row]


@dataclass
class Private:
    _content: Any

    @property
    def content(self):
        return self._content


class Model(pydantic.BaseModel):
    content: Any


class User(pydantic.BaseModel, strict=True):
    name: str = pydantic.Field(alias="userName")
    born: date
    home: pydantic.HttpUrl
    password: pydantic.SecretStr | None = None


@dataclass
class Team:
    lead: User


ADA = User(userName="Ada", born=date(1815, 12, 10), home="http://localhost/")
KEYS = st.text(max_size=2) | st.integers() | st.booleans() | st.none()
VALUES = st.recursive(
    KEYS | st.floats() | st.binary() | st.datetimes() | st.uuids() | st.dates(),
    lambda inner: (
        st.lists(inner)
        | st.tuples(inner)
        | st.dictionaries(KEYS, inner)
        | st.frozensets(KEYS)
        | st.builds(Box, inner)
    ),
    max_leaves=4,
)
UNUSUAL_VALUES = (
    st.decimals()
    | st.dates()
    | st.sampled_from(
        [{FrozenBox(1): 2}, Decimal("sNaN"), msgspec.Raw(b"\xc1"), 10**30]
    )
)
TYPES = [Any, float | None, bytes, str, list[float], dict[int, Any], dict[str, Any]]
formats = pytest.mark.parametrize("make", [Json, MsgPack])


def normal(value):
    """Make ``==`` treat tuples as lists, and NaN as equal to itself."""
    if isinstance(value, list | tuple):
        return list(map(normal, value))
    if isinstance(value, dict):
        return {key: normal(item) for key, item in value.items()}
    if isinstance(value, Box | Model | Reading | Row | Table | Private):
        return type(value), normal(value.content)
    return value if value == value else ...


def copy(codec, value):
    return codec.decode(CodecConverter(codec).dump(value))


@formats
@given(content=VALUES)
def test_exactly_the_changed_values_are_refused(make, content):
    """An unchecked codec shows what would have come back."""
    cases = [(declared, content) for declared in TYPES]
    for declared, value in [
        *cases,
        *((kind, kind(content)) for kind in (Box, Reading, Private)),
        (list[Row], [Row(content)]),
        (Table, Table([Row(content)])),
        (Model, Model(content=content)),
    ]:
        try:
            survives = normal(copy(make(declared, lossy=True), value)) == normal(value)
        except (CodecError, msgspec.DecodeError):
            survives = False
        if survives:
            assert normal(copy(make(declared), value)) == normal(value)
        else:
            with pytest.raises(CodecError):
                CodecConverter(make(declared)).dump(value)


@pytest.mark.parametrize(
    ("make", "encode"), [(Json, msgspec.json.encode), (MsgPack, msgspec.msgpack.encode)]
)
@given(value=VALUES | UNUSUAL_VALUES)
def test_a_lossy_codec_writes_what_msgspec_does(make, encode, value):
    """Without ``lossy``, the bytes are the same, or the refusal names that option."""
    try:
        expected = encode(value)
    except (TypeError, OverflowError):
        return
    assert make(lossy=True).encode(value) == expected
    try:
        outcome = make().encode(value)
    except CodecError as error:
        outcome = f"{error}"
    assert outcome == expected or "lossy=True" in outcome


@pytest.mark.parametrize(
    ("codec", "value", "fitting"),
    [
        (Json(), {200: "ok"}, "Json(dict[int, str])"),
        (Json(), [1, math.inf], "MsgPack(list[int | float])"),
        (Json(), b"abc", "Json(bytes)"),
        (Json(), {1}, "Json(set[int])"),
        (Json(), Box(1), "Json(Box)"),
        (Json(Box), LabelledBox(1, "x"), "Json(LabelledBox)"),
        (MsgPack(), Decimal("1.5"), "MsgPack(Decimal)"),
    ],
)
def test_refusals_name_a_codec_that_fits(codec, value, fitting):
    """The advice works as it is written."""
    with pytest.raises(CodecError, match=f"such as {re.escape(fitting)}.*lossy=True"):
        copy(codec, value)
    assert copy(eval(fitting), value) == value


@pytest.mark.parametrize(
    "record", [Box(1), Reading(1), Row([1, 2]), Visit(ADA.born), Model(content=1)]
)
def test_unchanged_records_are_not_taken_apart(monkeypatch, record):
    """That would make a put of many records ten times as slow."""
    monkeypatch.delattr(RoundTrip, "_fields_difference")
    data = Json(list[type(record)]).encode([record])
    assert data == Json(list[type(record)], lossy=True).encode([record])


def test_models_are_refused_by_default():
    """Pydantic would write the date as a text."""
    with pytest.raises(CodecError, match="would come back"):
        copy(Json(Model), Model(content=ADA.born))


@pytest.mark.parametrize(
    ("declared", "value", "message"),
    [
        (Any, {"a": [math.nan]}, r"value\['a'\]\[0\] \(float\) .* NoneType"),
        (Any, {1: 2}, "without the key 1"),
        (Box, LabelledBox(1, "x"), "without the key 'label'"),
        (set[int], [1, 1], "1 of 2 items"),
        (Model, Model(content={1}), "as list"),
        (
            User,
            ADA.model_copy(update={"password": pydantic.SecretStr("x")}),
            "password",
        ),
    ],
)
def test_refusals_name_the_place(declared, value, message):
    """They also name the way out."""
    with pytest.raises(CodecError, match=f"{message}.*lossy=True"):
        copy(Json(declared), value)


@formats
def test_writes_that_lose_no_contents_keep_working(make):
    """A value may come back as the type that was declared."""
    day = date(2020, 1, 2)
    assert copy(make(Visit), Visit(day)).day == day
    assert copy(make(Visit), {"day": "2020-01-02"}).day == day
    assert copy(make(set[date]), ["2020-01-02"]) == {day}
    twice = datetime(2020, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert copy(make(datetime), twice).timestamp() == twice.timestamp()


@formats
def test_models(make, revstore_store):
    """Models may be strict, have aliases, and be part of other types."""
    for declared, value in [
        (Team, Team(ADA)),
        (list[Model | User], [ADA]),
        (User, ADA),
    ]:
        store = revstore_store.with_codec(pickle.loads(pickle.dumps(make(declared))))
        store.put("a", value)
        assert store.get("a").value == value
    assert store.to_arrow()["value"][0].as_py()["born"] == ADA.born
    with pytest.raises(CodecError):
        store.put("a", User.model_construct(name=1))


@formats
def test_converted_keys_keep_their_values(make):
    """Each text is compared with its own date, not with the first one."""
    codec = make(dict[date, int])
    loaded = copy(codec, {"2020-01-01": 1, "2020-01-02": 2})
    assert loaded == {date(2020, 1, 1): 1, date(2020, 1, 2): 2}


@formats
def test_a_converted_set_takes_linear_time(make, monkeypatch):
    """Lists that come back as tuples are looked up, not searched for."""
    calls = []
    difference = RoundTrip.difference
    monkeypatch.setattr(
        RoundTrip, "difference", lambda *args: calls.append(1) or difference(*args)
    )
    pairs = [[number, [number]] for number in range(100)]
    assert len(copy(make(set[tuple[int, tuple[int]]]), pairs)) == len(pairs)
    assert len(calls) < 10 * len(pairs)


def test_codecs_can_be_pickled():
    """They keep their options."""
    for codec in (Text(), Json[int | str](int | str), MsgPack()):
        assert copy(pickle.loads(pickle.dumps(codec)), "a") == "a"
    assert copy(pickle.loads(pickle.dumps(Json(lossy=True))), math.nan) is None
