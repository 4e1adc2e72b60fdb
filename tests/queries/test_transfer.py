"""``export`` and ``import``."""

import io
import json
import os
import signal
import sys
from pathlib import Path

import pyarrow
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyarrow import parquet

from revstore.common import text_files
from revstore.errors import ConfigError
from revstore.proto.kv_pb2 import KeyValue
from revstore_ctl.transfer.importer import Importer
from revstore_ctl.transfer.parquet import open_writer
from revstore_ctl.transfer.records import encode_line
from revstore_ctl.transfer.staging import stage_file
from tests.queries.conftest import REQUEST_BYTES_MAX, TXN_OPS_MAX

AWKWARD = ' a"\\\0\n\r\x1a\x85\u2028\ufeff\U0001f600'
BYTES = st.binary() | st.lists(st.sampled_from(AWKWARD)).map("".join).map(str.encode)
GOOD = '{"key": "a", "value": "\xe9\u2028"}\n\n {"key": "b", "value_base64": "/w=="}\n'


def read(content):
    with stage_file(io.BytesIO(content), "in") as staged:
        return list(staged.records())


def contents(store):
    return {pair.key: pair.value for pair in store.range()}


def write_lines(pairs):
    lines = (json.dumps({"key": key, "value": value}) for key, value in pairs.items())
    Path("in").write_text("\n".join(lines))


@pytest.mark.slow
@settings(max_examples=25, deadline=None, derandomize=True)
@given(
    st.dictionaries(
        BYTES.filter(bool), st.tuples(BYTES, st.integers(0, 2**63 - 1)), max_size=4
    )
)
def test_both_formats_keep_any_bytes(expected):
    """Reading an export returns its keys, values and leases."""
    pairs = [
        KeyValue(key=k, value=v, lease=n, version=1) for k, (v, n) in expected.items()
    ]
    table = io.BytesIO()
    with open_writer(table, 1) as write:
        write(pairs)
    for content in (b"".join(map(encode_line, pairs)), table.getvalue()):
        assert {r.key: (r.value, r.lease) for r in read(content)} == expected


@pytest.mark.parametrize(
    "encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"]
)
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r", "\r\r\n"])
def test_files_are_read_however_they_were_saved(encoding, newline, monkeypatch):
    """Encodings and line ends change no record and no line number, at any block size."""
    expected = [(1, b"a", "\xe9\u2028".encode(), 0), (3, b"b", b"\xff", 0)]
    for block_bytes, text in ((1, GOOD), (7, GOOD.rstrip()), (999, f"{GOOD}\x1a")):
        monkeypatch.setattr(text_files, "_BLOCK_BYTES", block_bytes)
        assert read(text.replace("\n", newline).encode(encoding)) == expected


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (b'{"key": "c", "val', "invalid JSON at column 14"),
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
        (b'[{"key": "c", "value": ""}]', "jq -c"),
        pytest.param(b"[" * 100_000, "recursion|JSON", id="deep"),
    ],
)
def test_a_bad_line_is_reported_with_its_number(line, message):
    """Each mistake has its own message."""
    with pytest.raises(ConfigError, match=f"line 4.*({message})"):
        read(GOOD.encode() + line)


@pytest.mark.slow
def test_a_round_trip_fits_the_servers_limits(store, any_url, cli):
    """Many keys and the largest values come back; a larger one stops all writes."""
    ctl = cli.ctl(any_url)
    expected = {b"\xff%d" % n: b"\x00%d" % n for n in range(3 * TXN_OPS_MAX)}
    for start in range(3):
        store.put_many(list(expected.items())[start::3])
    large = {b"k" * 1000: b"x" * (REQUEST_BYTES_MAX - 1100)}  # No room for a guard.
    revision = store.put_many(large).revision
    for name in ("out.jsonl", "out.parquet"):
        store.delete(prefix="")
        assert ctl.json(f"export {name} --rev {revision}")["revision"] == revision
        assert ctl.json(f"import {name}")["written"] == len(expected) + 1
        assert contents(store) == expected | large
    assert ctl.json("import out.parquet")["unchanged"] == len(expected) + 1
    for excess in (1, 1_000_000):  # The second also exceeds the transport's limit.
        write_lines({"new": "", "huge": "x" * (REQUEST_BYTES_MAX + excess)})
        assert "line 2: key 'huge' has" in ctl.error("import in")
    assert store.get("new") is None


@pytest.mark.slow
def test_existing_keys_are_replaced_only_on_request(own_store, revstore_url, cli):
    """By default, a conflict stops the import before its first write."""
    ctl = cli.ctl(revstore_url)
    own_store.put("b", "old")
    write_lines({"a": "1", "b": "2"})
    assert "line 2: key 'b' already exists" in ctl.error("import in")
    ctl.out("import in --existing=overwrite --dry-run")
    assert contents(own_store) == {b"b": b"old"}
    assert "1 key; 0 unchanged, 1 skipped" in ctl.out("import in --existing=skip")
    assert contents(own_store) == {b"a": b"1", b"b": b"old"}
    ctl.out("import in --existing=overwrite")
    assert contents(own_store) == {b"a": b"1", b"b": b"2"}


@pytest.mark.slow
def test_leased_keys_need_a_decision(own_store, revstore_url, cli):
    """A temporary key never becomes permanent, or disappears, by default."""
    ctl, lease = cli.ctl(revstore_url), own_store.lease(600)
    own_store.put("lock", "", lease=lease)
    assert "1 with a lease" in ctl.out("export out")
    own_store.delete("lock")
    assert "has a lease" in ctl.error("import out")
    assert ctl.json("import out --leases=skip")["skipped"] == 1
    ctl.out("import out --leases=keep")
    assert own_store.get("lock").lease == lease.id
    own_store.revoke(lease)
    assert "does not exist" in ctl.error("import out --leases=keep")
    ctl.out("import out --leases=detach")
    assert own_store.get("lock").lease == 0


@pytest.mark.slow
def test_an_interrupted_import_can_be_repeated(
    own_store, revstore_url, cli, monkeypatch
):
    """After SIGTERM it reports what it wrote, and a rerun from a pipe adds the rest."""
    ctl, total = cli.ctl(revstore_url), 3 * TXN_OPS_MAX
    write_lines({f"k{number}": "v" for number in range(total)})
    write_batch = Importer._write_batch

    async def stop_after_one(self, batch):
        if self.counts.written:
            signal.raise_signal(signal.SIGTERM)
        await write_batch(self, batch)

    with monkeypatch.context() as patch:
        patch.setattr(Importer, "_write_batch", stop_after_one)
        error = ctl.error("import in")
    assert "stopped after writing 32 keys" in error
    assert 32 <= own_store.count() <= 64
    reader, writer = os.pipe()
    os.write(writer, Path("in").read_bytes())
    os.close(writer)
    with open(reader) as pipe:
        monkeypatch.setattr(sys, "stdin", pipe)
        ctl.out("import -")
    assert [pair.version for pair in own_store.range()] == [1] * total


@pytest.mark.slow
def test_a_failed_export_leaves_the_old_file(own_store, revstore_url, cli, tmp_path):
    """Nothing is replaced or left behind, and standard output gets only records."""
    ctl = cli.ctl(revstore_url)
    own_store.put("a", "1")
    Path("out").write_text("old")
    assert "compacted" in ctl.error("export out --rev 1")
    assert {file.name: file.read_text() for file in tmp_path.iterdir()} == {
        "out": "old"
    }
    assert "cannot be written" in ctl.error("export missing/out")
    assert json.loads(ctl.out("export -"))["value"] == "1"


def test_a_parquet_file_is_rejected_in_plain_text():
    """One of two value columns was dropped, and a damaged byte reached the terminal."""
    file = io.BytesIO()
    columns = [["k"], ["1"], ["2"]]
    parquet.write_table(pyarrow.table(columns, names=["key", "value", "value"]), file)
    whole = file.getvalue()
    footer = int.from_bytes(whole[-8:-4], "little")
    damaged = whole[: -8 - footer] + b"\x0e" * footer + whole[-8:]
    for content, problem in ((whole, "two columns"), (damaged, "not a valid Parquet")):
        with (
            pytest.raises(ConfigError, match=problem) as caught,
            stage_file(io.BytesIO(content), "in"),
        ):
            pass
        assert str(caught.value).isprintable()
