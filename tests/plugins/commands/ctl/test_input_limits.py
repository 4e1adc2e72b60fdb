"""Input of any size or shape is read in linear time, or refused with a reason."""

import gzip
import io
import random
import shlex
import sys
import tracemalloc
from contextlib import suppress
from importlib import import_module

import pyarrow
import pytest
from pyarrow import parquet

from revstore.errors import ConfigError, UsageError
from revstore_commands.ctl.commands import standard_input, txn
from revstore_commands.ctl.transfer import records
from revstore_commands.ctl.transfer.parquet import read_records
from revstore_commands.ctl.transfer.target import FORMATS
from revstore_commands.render import gzipped
from revstore_commands.render.kubernetes.hiding import hide_secrets
from revstore_member.state.apply.size_limits import REQUEST_BYTES_MAX
from tests.plugins.commands.ctl.transfers import export, plain, read

SCALE = 1 << 12
LIMITS = {
    "records": "RECORD_CHARACTERS_MAX ESCAPED_CHARACTERS_MAX",
    "json_stream": "RECORD_CHARACTERS_MAX _UNCHECKED_CHARACTERS_MAX",
    "parquet": "RECORD_CHARACTERS_MAX",
    "csv_lines": "MULTILINE_CHARACTERS_MAX",
    "text": "BLOCK_CHARACTERS LINE_CHARACTERS_MAX",
}


@pytest.fixture
def small_limits(monkeypatch):
    """Divide every limit on sizes by ``SCALE``."""
    modules = {n: import_module(f"revstore_commands.ctl.transfer.{n}") for n in LIMITS}
    for name, module in modules.items():
        for limit in LIMITS[name].split():
            monkeypatch.setattr(module, limit, getattr(module, limit) // SCALE)
    for name in ("json_stream", "csv_lines"):
        monkeypatch.setattr(modules[name], "PARTS_MAX", 100)


@pytest.mark.slow
@pytest.mark.parametrize("name", FORMATS)
def test_the_largest_value_survives_an_export(name, small_limits):
    """Escapes make its text up to six times as long, and its commas are no cells."""
    size = REQUEST_BYTES_MAX // SCALE
    for unit in (
        b"a",
        b"\0",
        b"\xff",
        b'"',
        b"\\",
        b",\t[",
        b"\n",
        b"\\x4",
        b"\xc3\xa9",
    ):
        pairs = dict.fromkeys((b"a", b"b"), unit * (size // len(unit)))
        found, _ = read(export(plain(pairs), name))
        assert {record.key: record.value for record in found} == pairs, unit


@pytest.mark.slow
@pytest.mark.parametrize(
    ("start", "unit", "message"),
    [
        ('{"key": "a", "value": "', "a", "too large"),
        ('{"key": "a", "value": "', "\\\\", "too large"),
        ('{"key": "a", "value": ', " ", "too large"),
        ('{"key": "a", "value": [', "[],", "more than 100 parts"),
        ('{"key": "a", "value": [', '"\\"]",', "more than 100 parts"),
        ('{"key": "a", "value": ', '{"a":', "parts|too deeply"),
        ('{"header": [', "0,", "more than 100 parts"),
        ("key,value\na,", "a", "too large"),
        ('key,value\na,"', "aaaaaaa\n", "quote is still open"),
        ("key,value\na,", '"x\ny",', "more than 100 cells"),
        ("key,value\na,", "," * 500 + "\n", "more than 100 cells"),
        ('key,value\na, "', "," * 500 + "\n", "more than 100 cells"),
    ],
)
def test_an_endless_record_is_refused_early(start, unit, message, small_limits):
    """A gzipped file of 57 kB took 1.5 GB."""
    content = gzip.compress((start + unit * (5_000_000 // len(unit))).encode(), 1)
    tracemalloc.start()
    try:
        with pytest.raises(ConfigError, match=message):
            read(content)
        assert tracemalloc.get_traced_memory()[1] < 4_000_000
    finally:
        tracemalloc.stop()


def test_parquet_is_checked_before_it_is_unpacked(small_limits):
    """Its metadata shows nesting, and a value that no store can hold."""
    for value, message in (
        ([1, 2], "a list or a structure in the column value"),
        ({"a": 1}, "a list or a structure in the column value"),
        (b"x" * (records.RECORD_CHARACTERS_MAX + 1), "in: the record is too large"),
    ):
        table = pyarrow.table({"key": ["a"], "value": [value]})
        parquet.write_table(table, file := io.BytesIO())
        with pytest.raises(ConfigError, match=message):
            read(file.getvalue())


def test_one_large_row_among_small_ones_is_refused(small_limits):
    """Parquet's metadata has only the size of the whole group."""
    values = [b"", b"x" * records.RECORD_CHARACTERS_MAX]
    table = pyarrow.table({"key": ["a", "b"], "value": values})
    parquet.write_table(table, file := io.BytesIO())
    with pytest.raises(ConfigError, match="row 2: the record is too large"):
        read(file.getvalue())


def test_a_repeated_value_is_not_unpacked_for_many_rows_at_once(monkeypatch):
    """Parquet stores it once."""
    size = 100_000
    monkeypatch.setattr("revstore_commands.ctl.transfer.parquet._BATCH_BYTES_MAX", size)
    table = pyarrow.table({"key": [b"a"] * 32, "value": [b"x" * size] * 32})
    parquet.write_table(table, file := io.BytesIO())
    tracemalloc.start()
    try:
        assert sum(1 for _ in read_records(file, "in")) == 32
        assert tracemalloc.get_traced_memory()[1] < 16 * size
    finally:
        tracemalloc.stop()


def test_the_lines_above_a_header_are_limited():
    """The refusal names the limit."""
    table = "# A comment\n" * 49 + "key,value\na,1\n"
    assert len(read(table)[0]) == 1
    with pytest.raises(ConfigError, match=r"'key,value'; .* first 50 lines"):
        read(f"# One more\n{table}")


@pytest.mark.slow
@pytest.mark.parametrize("name", FORMATS)
def test_a_damaged_export_is_never_a_bug(name):
    """Any change of bytes gives records or a ConfigError."""
    rng = random.Random(1)
    whole = export(plain({b"/a": b"1", b"/b": b"\xff"}), name)
    pieces = [b"", b"\0", b"\xff", b"\r", b'"', b"[", b",", b"9" * 5000, b"1e999"]
    for _ in range(400):
        at = rng.randrange(len(whole))
        content = whole[:at] + rng.choice(pieces) + whole[at + rng.randrange(3) :]
        with suppress(ConfigError):
            read(content)


@pytest.mark.slow
def test_repetition_takes_linear_time():
    """With quadratic time, each of these would exceed the timeout of every test."""
    read('{"key": "a", "value": ""}' + "\r" * 1_000_000 + " ")
    read("key,value\n" + "\r" * 300_000 + "a,1")
    with pytest.raises(UsageError):
        txn.parse('value("a") =' + " " * 1_000_000 + '"a"b')
    txn.parse("\nput a " + "x" * 5_000_000)
    assert not gzipped.render(b"", gzip.compress(b"") * 400_000, False).is_cut


def test_a_long_name_is_not_copied_for_each_secret_below_it():
    """A value of 1 MB took gigabytes."""
    secrets = [{"kind": "Secret", "data": {"a": "b"}} for _ in range(4)]
    name = "x" * 10_000
    hidden = hide_secrets(
        [{f"{name}1": secrets[:2], f"{name}2": secrets[2:]}], 0, False
    )
    assert [len(path) < 500 for path in hidden] == [True] * 4


def test_operations_are_split_as_by_a_shell():
    """The words are those of shlex."""
    rng = random.Random(1)
    for _ in range(3000):
        line = "".join(rng.choices("a \t'\"\\#", k=rng.randrange(9)))
        try:
            expected = shlex.split(line)
        except ValueError:
            with pytest.raises(UsageError):
                txn._split_words(line)
        else:
            assert txn._split_words(line) == expected, line


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r", "\r\r\n"])
def test_only_a_line_end_separates_operations(newline):
    """The text after U+2028 ran as an operation, and CR CR LF began another branch."""
    value = "1\u2028\u2029\x85\x0c\x1e2"
    text = f'value("a") = "{value}"\n\nput a {value}\nput b 1\n'
    comparisons, success, failure = txn.parse(text.replace("\n", newline))
    assert (len(comparisons), len(success), failure) == (1, 2, [])
    assert success[0].value == value


def test_standard_input_is_decoded_and_limited(monkeypatch):
    """PowerShell may send a byte order mark, or UTF-16."""

    def text_of(data):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
        return standard_input.read_text()

    monkeypatch.setattr(standard_input, "INPUT_BYTES_MAX", 8)
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        assert text_of("\n\xe9".encode(encoding)) == "\n\xe9"
    for data, message in ((b"caf\xe9", "not UTF-8"), (b"a" * 9, "too large")):
        with pytest.raises(UsageError, match=message):
            text_of(data)


@pytest.mark.slow
def test_bad_arguments_are_no_bugs(cli, revstore_url):
    """They are not UTF-8, or do not fit in 64 bits."""
    ctl = cli.ctl(revstore_url)
    for line in ("put a {}", "put {} a", "get {}", "del {}", "user get {}"):
        assert r"'caf\xe9' is not UTF-8" in ctl.run(line.format("caf\udce9"))[2]
    for line in ("export - --rev", "revert a --to-revision"):
        assert "64 bits" in ctl.run(f"{line} {2**63}")[2]
