"""The files that ``import`` reads, refuses, or asks about."""

import base64
import csv
import gzip
import io
import json
import random
import re
import tracemalloc

import pyarrow
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyarrow import parquet

from revstore.errors import ConfigError
from revstore.proto.kv_pb2 import KeyValue
from revstore_commands.ctl.transfer import formats
from revstore_commands.ctl.transfer.base64_choice import Base64
from revstore_commands.ctl.transfer.findings import Findings
from revstore_commands.ctl.transfer.records import Record
from revstore_commands.ctl.transfer.target import FORMATS
from tests.plugins.commands.ctl.transfers import export, plain, read

AWKWARD = [*" a\"\\\0\n\r\x1a\x85\u2028\ufeff\U0001f600';,\t=", "\\x41", "1", "\xe9"]
BYTES = st.binary() | st.lists(st.sampled_from(AWKWARD)).map("".join).map(str.encode)
GOOD = '{"key": "a", "value": "\xe9\u2028"}\n\n {"key": "b", "value_base64": "/w=="}\n'
PAIRS = {b"/app/cfg": b"true", b"/app/mode": b"on", b"/app/none": b"", b"/x": b"\xff"}
BLOCK = "revstore_commands.ctl.transfer.text.BLOCK_CHARACTERS"
REVISIONS = {"create_revision": 2, "mod_revision": 3, "version": 2}


def pairs_in(content, **options):
    records, warnings = read(content, **options)
    assert not warnings
    return {record.key: record.value for record in records}


def b64(raw):
    return base64.b64encode(raw).decode()


def etcdctl(pairs):
    return [
        {"key": b64(key), **REVISIONS, **({"value": b64(value)} if value else {})}
        for key, value in pairs.items()
    ]


def lines(records, **style):
    style.setdefault("separators", (",", ":"))
    return "".join(json.dumps(record, **style) + "\n" for record in records)


@pytest.mark.slow
@settings(max_examples=25, deadline=None, derandomize=True)
@given(
    st.dictionaries(
        BYTES.filter(bool),
        st.tuples(BYTES, st.integers(1, 2**63 - 1), st.none() | st.integers(0, 10**9)),
        max_size=4,
    )
)
def test_every_format_keeps_any_bytes(expected):
    """Reading an export returns its keys, values, leases and TTLs."""
    items = [
        (KeyValue(key=key, value=value, lease=lease, version=1), ttl_s)
        for key, (value, lease, ttl_s) in expected.items()
    ]
    for name in FORMATS:
        for is_gzip in (False, True):
            records, _ = read(export(items, name, is_gzip))
            assert {record.key: record[2:] for record in records} == expected


def documents():
    kvs = etcdctl(PAIRS)
    response = {"header": {"revision": 3}, "kvs": kvs, "count": 12345}
    consul = [
        {"key": k.decode(), "flags": 0, "value": b64(v)} for k, v in PAIRS.items()
    ]
    own = json.loads(export(plain(PAIRS), "json"))
    return {
        "whole": lines([response]),
        "sorted": lines([response], indent=2, sort_keys=True),
        "pages": lines(
            [{"kvs": kvs[:1]}, {"header": {"revision": 3}}, {"kvs": kvs[1:]}]
        ),
        "split": lines(kvs),
        "split and indented": lines(kvs, indent=2),
        "array": lines([kvs], indent=2),
        "ctl": lines([{"revision": 3, "pairs": own}], indent=2),
        "export through jq": lines(own),
        "Consul": lines([consul], indent="\t"),
        "Consul, split": lines(consul),
    }


@pytest.mark.parametrize("name", documents())
def test_json_is_read_at_any_block_size(name, monkeypatch):
    """No token is misread where a block ends, and no truncated record is accepted."""
    text = documents()[name]
    assert pairs_in(gzip.compress(text.encode("utf-16"))) == PAIRS
    monkeypatch.setattr(formats, "_HEAD_BYTES", 4)
    monkeypatch.setattr("revstore_commands.ctl.transfer.json_stream._LOOKAHEAD", 24)
    for size in (1, 2, 7, 50):
        monkeypatch.setattr(BLOCK, size)
        assert pairs_in(text) == PAIRS
    for cut in range(2, 40):
        if not text[:-cut].rstrip().endswith("}") or text.startswith("["):
            with pytest.raises(ConfigError, match="invalid JSON"):
                read(text[:-cut])


@pytest.mark.slow
@pytest.mark.parametrize("name", ["json", "csv"])
def test_memory_does_not_grow_with_the_file(name, monkeypatch):
    """etcdctl writes everything on one line."""
    monkeypatch.setattr(BLOCK, 1 << 16)
    pairs = {b"%d" % number: b"x" * 5000 for number in range(1000)}
    content = export(plain(pairs), name)
    if name == "json":
        content = json.dumps({"kvs": etcdctl(pairs)}).encode()
    file = io.BytesIO(gzip.compress(content, 1))
    tracemalloc.start()
    try:
        count = sum(1 for _ in formats.read_file(file, "in", Findings()))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (count, peak < len(content) / 3) == (1000, True), peak


def test_text_that_is_valid_base64_stays_text():
    """Exports and the documented records import as they always did."""
    words = {b"name": b"test", b"/app/cfg": b"true", b"user": b"1234"}
    for key, value in words.items():
        exported = export(plain({key: value}), "jsonl")
        written = lines([{"key": key.decode(), "value": value.decode()}])
        for content in (exported, lines([json.loads(exported)]), written):
            assert pairs_in(content) == {key: value}
    decoded = [{"key": "/a/b", **REVISIONS, "value": v} for v in ("on", "true")]
    decoded[1]["key"] = "/app/cfg"
    assert pairs_in(lines(decoded)) == {b"/a/b": b"on", b"/app/cfg": b"true"}
    records, warning = read(export(plain({b"L2E=": b"b24="}), "jsonl"))
    assert (records, "base64" in warning) == ([Record(1, b"L2E=", b"b24=")], True)


@pytest.mark.parametrize(
    ("content", "choice"),
    [
        (lines(etcdctl(PAIRS), sort_keys=True), "all"),
        (lines({"key": r["key"], "value": r.get("value")} for r in etcdctl(PAIRS)), "all"),
        (lines({"key": b64(k), "value": b64(v), **REVISIONS} for k, v in PAIRS.items()), "all"),
        ("key,value\n" + "".join(f"{b64(k)},{b64(v)}\n" for k, v in PAIRS.items()), "all"),
        (lines(r | {"key": k.decode()} for k, r in zip(PAIRS, etcdctl(PAIRS), strict=True)), "values"),
    ],
    ids=["sorted", "two fields", "an export's order", "CSV", "keys decoded"],
)  # fmt: skip
def test_ambiguous_records_need_a_flag(content, choice):
    """After other tools have rearranged etcdctl's records, only the user knows."""
    with pytest.raises(ConfigError, match="may be base64 or text; choose --base64"):
        read(content)
    assert pairs_in(content, base64=Base64(choice)) == PAIRS


def test_each_writer_is_judged_separately():
    """Neither an export nor one bad value makes etcdctl's records pass as text."""
    exported = export(plain({b"name": b"test"}), "jsonl").decode()
    assert pairs_in(exported + lines(etcdctl(PAIRS))) == PAIRS | {b"name": b"test"}
    damaged = lines(etcdctl(PAIRS)).replace("b24=", "b24")
    with pytest.raises(ConfigError, match="choose --base64"):
        read(damaged)
    with pytest.raises(ConfigError, match=r"line 2.*not valid base64"):
        read(damaged, base64=Base64.ALL)
    with pytest.raises(ConfigError, match=r"line 2: key '/app/cfg' is also in line 1"):
        read('{"key": "/app/cfg", "value": ""}\n' + lines(etcdctl(PAIRS)))


@pytest.mark.parametrize(
    ("content", "warning"),
    [
        ('{"kvs": [{"key": "YQ==", "value": "YQ=="}], "more": true}', "only some"),
        ('[{"key": "a", "flags": 1, "value": ""}]', "flags"),
        ('{"key": "a\u200b", "value": "1"}', "zero-width"),
        ("key,value\na,b\xa0c", "no-break"),
        ('{"key": "a", "value": "YQ=="}', "look like base64"),
        (
            "key,value\na,b\nc, d",
            "spaces around a cell, which are kept (first in line 3)",
        ),
    ],
)
def test_doubtful_files_get_a_warning(content, warning):
    """They have one right reading, which may not be what the user expects."""
    assert warning in read(content)[1]


def test_etcds_lease_ids_are_decimal():
    """etcdctl writes a number, and the JSON gateway a string."""
    lease = 7587899849494315528
    pair = etcdctl({b"/a": b"1"})[0] | {"lease": lease}
    quoted = {name: str(field) for name, field in pair.items()}
    for document in (pair, quoted, {"kvs": [pair]}, {"kvs": [quoted]}):
        assert read(lines([document]))[0] == [Record(1, b"/a", b"1", lease)]


@pytest.mark.parametrize(
    "encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"]
)
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r", "\r\r\n"])
def test_files_are_read_however_they_were_saved(encoding, newline, monkeypatch):
    """Encodings and line ends change no record and no line number, at any block size."""
    expected = [Record(1, b"a", "\xe9\u2028".encode()), Record(3, b"b", b"\xff")]
    table = "key,value,value_base64\na,\xe9\u2028,\n\nb,,/w==\n"
    monkeypatch.setattr(formats, "_HEAD_BYTES", 12 * len("ab".encode(encoding)))
    for text, first_line in ((GOOD, 0), (table, 1)):
        for block_bytes, saved in ((1, text), (7, text.rstrip()), (999, f"{text}\x1a")):
            monkeypatch.setattr(BLOCK, block_bytes)
            records, _ = read(saved.replace("\n", newline).encode(encoding))
            # Editors, too, show CR CR LF as two line breaks.
            breaks = len(newline.splitlines())
            assert records == [
                record._replace(number=1 + breaks * (record.number - 1 + first_line))
                for record in expected
            ]


@pytest.mark.parametrize("separator", ",;\t|")
def test_csv_as_spreadsheets_save_it(separator):
    """Quoted line breaks are kept; hints, empty rows and empty columns are skipped."""
    text = (
        'sep=,\r\n,,\r\n,Value,KEY,\r\n,"\xe9\r\n""x""\n",a,\r\n,,,\r\n,007,=b,\r\n,,c'
    )
    text = text.replace(",", separator)
    expected = {b"a": '\xe9\r\n"x"\n'.encode(), b"=b": b"007", b"c": b""}
    assert pairs_in(text.encode("utf-8-sig")) == expected
    assert pairs_in(text.encode("cp1252"), encoding="cp1252") == expected
    assert pairs_in(text.encode("utf-16"), encoding="cp1252") == expected
    with pytest.raises(ConfigError, match=r"line 4 has the byte 0xe9.*--encoding"):
        read(text.encode("cp1252"))


def resave(content, change, separator=","):
    rows = list(csv.reader(io.StringIO(content.decode("utf-8-sig"), newline="")))
    writer = csv.writer(text := io.StringIO(), delimiter=separator)
    writer.writerows([rows[0], *(map(change, row) for row in rows[1:])])
    return text.getvalue()


def test_a_csv_export_survives_a_spreadsheet_or_is_refused():
    """No cell can be a formula, a number or a date, whichever separator splits it."""
    values = ["=1+1", "007", "1-2", "@a", "'a", " a ", "a;=1", "a\t=1", "a\n=1", "\xe9"]
    pairs = {value.encode(): value.encode() for value in values}
    content = export(plain(pairs), "csv")
    text = content.decode("utf-8-sig")
    assert not re.search("[;\t]", text)
    rows = list(csv.reader(text.splitlines()))[1:]
    assert [(row[0][0], row[1][0]) for row in rows] == [("'", "'")] * len(values)
    for harmless in (str.strip, lambda cell: cell.removeprefix("'")):
        assert pairs_in(resave(content, harmless, ";")) == pairs
    for old, new in (("'007", "7"), ("\xe9", "?"), ("'1-2", "'1-")):
        with pytest.raises(ConfigError, match="changed since the export"):
            read(text.replace(old, new))
    assert pairs_in(text.replace(",0,0,", ",#N/A,0,")) == pairs
    edited = re.sub(r",'007(.*)crc\w+", r",8\1", text)
    assert pairs_in(edited) == pairs | {b"007": b"8"}


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (b'{"key": "c", "val', "invalid JSON at column 14.*incomplete"),
        (b'{"key": "a", "value": ""}', "key 'a' is also in line 1"),
        (b'{"key": "", "value": ""}', "the key is empty"),
        (b'{"key": "c"}', "the value is missing"),
        (b'{"key": "c", "value": 1}', "must be a string"),
        (b'{"key": "c", "valeu": ""}', "did you mean 'value'"),
        (b'{"key": "c", "key": "d", "value": ""}', "appears twice"),
        (b'{"key": "c", "value": "\\ud800"}', "not valid Unicode"),
        (b'{"key": "c", "value": "\xe9"}', "has the byte 0xe9"),
        (b'{"key": "c", "value_base64": "a"}', "not valid base64"),
        (b'{"key": "c", "value": "x", "value_base64": "/w=="}', "differ"),
        (b'{"key": "c", "value": "", "lease": "x"}', "hexadecimal"),
        (b'{"key": "c", "value": "", "lease": "1", "ttl": 1.5}', "whole number"),
        (b'{"key": "c", "value": "", "ttl": 60}', "needs a lease"),
        (b'{"key": "c", "value": "",}', "remove the comma"),
        (b"# a comment", "no comments"),
        (b'["c"]', "must be an object"),
        pytest.param(b'{"key": ' + b"[" * 100_000, "too deeply|JSON", id="deep"),
    ],
)
def test_a_bad_line_is_reported_with_its_number(line, message):
    """Each mistake has its own message."""
    with pytest.raises(ConfigError, match=f"line 4.*({message})"):
        read(GOOD.encode() + line)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("key,value\na,1,5\n", "line 2: a cell has no column"),
        ("key,value\na\n", "line 2: .* fewer"),
        ('key,value\na,"1\nb,2\n', "line 2: invalid CSV"),
        ("key,value\na,1\n\ufeffkey,value\n", "line 3: the header appears again"),
        ("a,1\nkey,value\n", "line 1: 'a' .* may be a title or a key"),
        ("key ,value\na ,1\n", "line 2: spaces around a cell"),
        ("key,value,note\na,red,green,\n", "line 2: a cell has no column"),
        ("key,value\n,ms\na,1\n", "line 2: .* units"),
        ("```\nkey,value\n```\nThanks, Kim\n", "line 4: .* fence"),
        (",key,value\n0,a,1\n", "line 2: the first column has no name"),
        ('key,value\na, "b,c"\n', "line 2: .* no space before"),
        ('"My keys\nkey,value\na,1"\n', "line 1: .* inside this row's quotes"),
        ("key,value,leese\n", "did you mean 'lease'"),
        ("key,value,value\n", "appears twice"),
        ("a,1\nb,2\n", "begins with 'a,1'; .* CSV whose header has key and value"),
        ('"key,value"\n"a,1"\n', "separate columns"),
        ("key,value,lease,ttl\na,b,1,9.000\n", "whole number"),
        ("key,value,version\n/a,red,green,\n", "line 2: the version is not a number"),
        ("|key|value|\n|---|:-:|\n|/a|1|\n", "line 2: .*Markdown"),
        ('{"count": "5", "revision": "abc"}', "not the output of 'get"),
        ('{"header": {"alg": "none"}}', "not the output of 'get"),
        ("- key: a\n  value: b\n", "begins with '- key: a'; import reads JSON"),
        ("[app]\nmode = 'on'\n", r"begins with '\[app]'"),
        (f"```json\n{GOOD}```", "Markdown fence"),
        (f"// keys\n{GOOD}", "a comment"),
        ("# keys\n\napp:\n  mode: on\n", "begins with 'app:'"),
        ("# keys\r\nname,value\r\n", "begins with 'name,value'"),
        ("```csv\ra,1\rb,2\r```", "begins with 'a,1'"),
        ("# keys\n", "begins with '# keys'"),
        ("<keys/>", "begins with '<keys/>'"),
        ("/a\nkey,value\n1,2\n", "above the header"),
        ('{"apiVersion": "v1"}', "kubectl"),
        ('[{"LockIndex": 0, "Key": "a"}]', "consul kv export"),
        ('{"header": {}, "deleted": 1}', "unknown field 'deleted'"),
        (gzip.compress(GOOD.encode(), mtime=0)[:-5], "incomplete gzip"),
        (gzip.compress(b"PK\x03\x04", mtime=0), "zip file"),
    ],
)
def test_other_files_are_refused_by_name(content, message):
    """The message names the format, or the line and the mistake."""
    with pytest.raises(ConfigError, match=message):
        read(content)


def test_a_parquet_file_is_rejected_in_plain_text():
    """One of two value columns was dropped, and a damaged byte reached the terminal."""
    file = io.BytesIO()
    columns = [["k"], ["1"], ["2"]]
    parquet.write_table(pyarrow.table(columns, names=["key", "value", "value"]), file)
    whole = file.getvalue()
    footer = int.from_bytes(whole[-8:-4], "little")
    damaged = whole[: -8 - footer] + b"\x0e" * footer + whole[-8:]
    for content, problem in ((whole, "two columns"), (damaged, "not a valid Parquet")):
        with pytest.raises(ConfigError, match=problem) as caught:
            read(content)
        assert str(caught.value).isprintable()


@pytest.mark.parametrize(
    "value", [b"a: 1\nb: 2", b"a\tb", b"\x01\x02\x03", b"\0" * 6, bytes(range(99))]
)
def test_unpadded_base64_is_never_stored_silently(value):
    """Values with several lines, or binary ones, passed as text."""
    for record in (
        {"key": "/cfg/a.yaml", **REVISIONS, "value": b64(value)},
        {"key": "/cfg/a.yaml", "value": b64(value)},
        {"key_base64": "/w==", "value": b64(value)},
        {"key": b64(b"/a"), "value": "decoded", "version": 1},
    ):
        try:
            message = read(lines([record]))[1]
        except ConfigError as error:
            message = str(error)
        assert "--base64" in message, record


@pytest.mark.parametrize("value", ["true", "8080", "on", "/var/lib"])
def test_decoded_values_are_not_decoded_again(value):
    """Consul's records and whole responses were decoded even with --base64=none."""
    pair = {"key": "/a", **REVISIONS, "value": value}
    consul = {"key": "/a", "flags": 0, "value": value}
    half = pair | {"key": "L2E="}
    for document in ([consul], {"kvs": [half]}, half):
        with pytest.raises(ConfigError, match="choose --base64"):
            read(lines([document]))
    for document in ([consul], {"kvs": [pair]}):
        assert pairs_in(lines([document]), base64=Base64.NONE) == {
            b"/a": value.encode()
        }


def test_the_flag_decodes_every_field_once():
    """It applies to any format, but not to a field that is named as base64."""
    expected = {b"a": b"bar"}
    for content, choice in (
        ('{"key_base64": "YQ==", "value": "YmFy"}', Base64.VALUES),
        ('{"key_base64": "YQ==", "value": "YmFy"}', Base64.ALL),
        ('{"key": "YQ==", "value_base64": "YmFy"}', Base64.ALL),
        ('{"pairs": [{"key": "a", "value": "YmFy"}]}', Base64.VALUES),
        ('{"kvs": [{"key": "YQ==", "value": "bar"}]}', Base64.KEYS),
        *((export(plain({b"a": b"YmFy"}), name), Base64.VALUES) for name in FORMATS),
    ):
        assert pairs_in(content, base64=choice) == expected
    records, warning = read('{"key": "a", "flags": 0, "value": "INFO"}')
    assert (len(records[0].value), "may be text" in warning) == (3, True)


@pytest.mark.parametrize("key", ["User", "Site", "HOST", "name"])
@pytest.mark.parametrize("value", ["root", "INFO", ""])
def test_words_are_never_refused(key, value):
    """Some words decode to printable text, and earlier releases imported them."""
    records, _ = read(lines([{"key": key, "value": value}]))
    assert records == [Record(1, key.encode(), value.encode())]


@pytest.mark.parametrize("choice", [None, *Base64])
def test_keys_without_values_are_refused_in_any_order(choice):
    """After ``jq -S``, the advised --base64=all emptied every value."""
    kvs = etcdctl({b"/foo": b""})
    own = [{"key": "/foo", "value": "", **REVISIONS, "lease": ""}]
    contents = [lines(kvs, sort_keys=True), lines(own)]
    if choice is Base64.ALL:
        contents += ['{"key": "L2Zvbw==", "value": null}', "key,value\nL2Zvbw==,\n"]
    for content in contents:
        with pytest.raises(ConfigError, match="--keys-only"):
            read(content, base64=choice)
    assert pairs_in(contents[0], base64=Base64.ALL, allows_empty_values=True) == {
        b"/foo": b""
    }


def test_a_total_is_no_key():
    """An export's total row is refused, and one in a plain table gets a warning."""
    for name, separator in (("csv", ","), ("tsv", "\t")):
        content = export(plain({b"a": b"1"}), name).decode()
        row = "Summe,,2,3,1,,,\r\n".replace(",", separator)
        with pytest.raises(ConfigError, match="line 3: this looks like a total"):
            read(content + row)
        assert pairs_in(f"{content}'{row}") == {b"a": b"1", b"Summe": b""}
    assert "like a total" in read("key,value\na,1\nTotal,1\n")[1]


def test_rendered_values_are_ignored():
    """``get -w json --render`` adds a field to each pair."""
    pair = {"key": "a", "value": "1", **REVISIONS, "rendered": {"text": "2"}}
    assert pairs_in(lines([{"revision": 3, "pairs": [pair]}, pair | {"key": "b"}])) == {
        b"a": b"1",
        b"b": b"1",
    }


@pytest.mark.slow
@pytest.mark.parametrize("is_repeated", [False, True])
def test_parquet_is_read_in_bounded_memory(is_repeated):
    """Other programs write large row groups, and store a repeated value once."""
    count, size, rng = 1000, 20_000, random.Random(1)
    values = [b"x" * size if is_repeated else rng.randbytes(size) for _ in range(count)]
    table = pyarrow.table({"key": [b"%d" % n for n in range(count)], "value": values})
    parquet.write_table(table, file := io.BytesIO(), write_batch_size=10)
    file.seek(0)
    before = pyarrow.total_allocated_bytes()
    tracemalloc.start()
    try:
        peak = max(
            pyarrow.total_allocated_bytes()
            - before
            + tracemalloc.get_traced_memory()[0]
            for _ in formats.read_file(file, "in", Findings())
        )
    finally:
        tracemalloc.stop()
    assert peak < count * size / 2


def test_a_parquet_time_out_of_range_is_refused():
    """It raised OverflowError."""
    times = pyarrow.array([2**62], pyarrow.timestamp("us"))
    parquet.write_table(
        pyarrow.table({"key": ["a"], "value": times}), file := io.BytesIO()
    )
    with pytest.raises(ConfigError, match="out of range"):
        read(file.getvalue())


@pytest.mark.parametrize("separator", ",;\t")
@pytest.mark.parametrize(
    ("content", "warning"),
    [
        ('```csv\nkey,value\n/a,1\n/b," x"\n```\n', "spaces around a cell"),
        ('Report,\n,\nMy keys\nkey,value\n/a,1\n/b," x"', "above the header"),
        ('[My keys]\nkey,value\n/a,1\n/b," x"', "above the header"),
        ('[ My keys ]\nkey,value\n/a,1\n/b," x"', "above the header"),
        ('# By: us, today\nkey,value\n/a,1\n/b," x"', "above the header"),
        ('# name, key, value\nkey,value\n/a,1\n/b," x"', "above the header"),
        ('#,key,value\n1,/a,1\n2,/b," x"', "column '#'"),
        ('row,key,value\n1,/a,1\n2,/b," x"', "column 'row'"),
        ('key,Description,value\n/a,ok,1\n/b,," x"', "column 'description'"),
        ('key, value\n/a, 1\n/b, " x"', "spaces after its separators"),
    ],
)
def test_tables_as_people_save_them(content, warning, separator):
    """The records are read exactly, and what is left out is named."""
    records, warnings = read(content.replace(",", separator))
    assert [record[1:3] for record in records] == [(b"/a", b"1"), (b"/b", b" x")]
    assert warning in warnings


def test_a_comment_below_the_header_is_a_key():
    """A key may begin with #, but the user may have meant to leave the row out."""
    records, warnings = read("key,value\n#/old,1\n")
    assert records[0].key == b"#/old"
    assert "a comment, which is kept (first in line 2)" in warnings
