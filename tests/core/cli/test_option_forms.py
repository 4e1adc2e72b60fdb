"""Every command takes a plugin's options as flags, variables and files, tables too."""

from pathlib import Path
from typing import Annotated

import msgspec
import pytest

import revstore
from revstore.cli.plugin_options import GivenOptions
from revstore.errors import ConfigError
from revstore.plugin.options import SECRET, OptionText, convert_options
from revstore.redaction import redact
from revstore_bench.subjects import EMBEDDED, parse_subjects
from tests.core.cli.option_forms import give

FORMS = ("flag", "flag with kind", "variable", "file", "file in a variable")


class Inner(msgspec.Struct, frozen=True):
    size: int = 0
    name: str = ""


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    table: dict[str, int] = {}
    inner: Inner | None = None
    hosts: tuple[str, ...] = ()
    text: str = ""
    keys: Annotated[dict[str, str], SECRET] = {}


def convert(*pairs):
    return convert_options(Options, {k: OptionText(v) for k, v in pairs}, "it")


@pytest.mark.parametrize(
    ("pairs", "expected"),
    [
        ([("table", "{a-b = 1}")], Options(table={"a-b": 1})),
        ([("table", '{"a": 1}'), ("table.B-c", "2")], Options({"a": 1, "B-c": 2})),
        ([("table.b", "2"), ("table", "{a = 1}")], Options({"a": 1})),
        ([("inner.size", "2"), ("inner.name", "3")], Options(inner=Inner(2, "3"))),
        ([("hosts", "a, b")], Options(hosts=("a", "b"))),
        ([("hosts", "['a,b']")], Options(hosts=("a,b",))),
        ([("text", "{a = 1}")], Options(text="{a = 1}")),
    ],
)
def test_tables_and_lists_as_text(pairs, expected):
    """They are TOML or JSON, and a dotted name sets one entry."""
    assert convert(*pairs) == expected


@pytest.mark.parametrize(
    "pair", [("table", "a=1"), ("table", "{a"), ("table.a", "x"), ("text.a", "x")]
)
def test_malformed_table(pair):
    """The error names the option."""
    with pytest.raises(ConfigError, match=f"option '{pair[0].partition('.')[0]}'"):
        convert(pair)


def test_entries_of_a_secret_table_are_secret():
    """A driver may quote one entry alone."""
    convert(("keys", '{a = "first-entry-of-keys"}'), ("keys.b", "second-entry-of-keys"))
    assert "entry" not in redact("first-entry-of-keys second-entry-of-keys")


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    "command",
    [
        "config show",
        "plugins doctor lmdb",
        "conformance run lmdb --check longest_key",
        "bench compare lmdb --minutes 0.01",
        "bench sweep lmdb --minutes 0.01",
        "bench calibrate lmdb --minutes 0.01",
        "bench advise --workload ycsb-a --backend lmdb --minutes 0.01",
        "demo --backends lmdb",
        "sim --seed 1",
    ],
)
def test_option_reaches_the_plugin(cli, monkeypatch, command, form):
    """A value that the plugin's model rejects stops each command, in each form."""
    is_sim = command.startswith("sim")
    where = (
        ("consensus", "raft", "pre_vote")
        if is_sim
        else ("backend", "lmdb", "readers_max")
    )
    code, out, err = cli.run(f"{command} {give(form, monkeypatch, *where, 'wrong')}")
    assert code != 0
    assert f"option '{where[2]}'" in out + err


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("plugin", ["lmdb", "rocksdb"])
def test_migration_gives_each_side_its_options(cli, monkeypatch, form, plugin):
    """An option of one backend is no error on the other side."""
    with revstore.open("old") as store:
        store.put("key", "value")
    option = "readers_max" if plugin == "lmdb" else "write_buffer_bytes"
    flags = give(form, monkeypatch, "backend", plugin, option, 65536)
    code, _, err = cli.run(f"migrate old --data-dir new --backend rocksdb {flags}")
    assert code == 0, err


def test_later_sources_win(cli):
    """The order is the file, variables, flags, and a benchmark's own name."""
    Path("it.toml").write_text("[server]\nname='x'\n[backend.lmdb]\nreaders_max = 200")
    variable = {"REVSTORE_SET_LMDB_READERS_MAX": "300", "REVSTORE_SET_OTHER_X": "1"}
    flag = ["lmdb.readers-max=400"]
    for name, flags, environ, expected in [
        ("lmdb", [], {}, 200),
        ("lmdb", [], variable, 300),
        ("lmdb", flag, variable, 400),
        ("lmdb:readers_max=500", flag, variable, 500),
    ]:
        given = GivenOptions(flags, "it.toml", environ)
        (subject,) = parse_subjects([name], EMBEDDED, given=given)
        assert subject.all_options()["readers_max"] == expected


def test_flag_for_another_plugin_is_an_error(cli):
    """It is probably a typo."""
    assert "'lmbd' is not in use" in cli.error("plugins doctor lmdb --set lmbd.x=1")
