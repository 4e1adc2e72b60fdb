"""Settings give the same result however they are typed, passed and saved."""

from __future__ import annotations

import itertools
import json
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from revstore.cli.main import main
from revstore.errors import ConfigError, UsageError
from revstore.plugin import PluginManager
from revstore_bench.workload import find_workload
from revstore_member.server.config.all_flags import all_settings
from revstore_member.server.config.load import load_config
from revstore_member.server.config.parser import parse_flags

URL = "http://localhost:2380"
SPELLINGS = [
    ("quota-backend-bytes", ["8GiB", "8 gib", "8Gi", "8192MiB", "8589934592"], 2**33),
    (
        "quota-backend-bytes",
        ["512MB", "0.512 GB", "512_000_000", "5.12e8"],
        512 * 10**6,
    ),
    ("max-request-bytes", ["1.5MiB", "1572864 bytes", "1572864B"], 1_572_864),
    ("election-timeout", ["2s", "2000", "2000MS", " 2 seconds ", "0x7d0"], 2000),
    ("auth-token-ttl", ["1h 30m", "90min", "5400"], 5400),
    ("self-signed-cert-validity", ["2", "730d", "2 years"], 2),
    ("auto-compaction-retention", ["7d", "168", "1w", "7 Days", "168H"], 604_800),
    ("corrupt-check-time", ["1d", "24h", "1440m"], 86_400),
    ("backend", ["RocksDB", " rocksdb\r"], "rocksdb"),
    ("log-level", ["WARN", "Warning "], "warn"),
    ("pre-vote", ["No", "off", "FALSE\r", "0"], False),
    ("listen-peer-urls", [f"{URL}/", f" {URL} , ", "HTTP://localhost:2380"], (URL,)),
    ("initial-cluster", [f"default = {URL}/ ,"], {"default": (URL,)}),
    ("feature-gates", ["initialcorruptcheck = Yes"], {"InitialCorruptCheck": True}),
    ("auth-token", ["Simple "], "simple"),
]


def from_every_source(path, name, text):
    """Yield the configuration with one value from each kind of source."""
    yield load_config(parse_flags([f"--{name}={text}"]), {})
    yield load_config({}, {f"ETCD_{name.upper().replace('-', '_')}": text})
    quoted = json.dumps(text)
    for file, content in {
        "a.toml": f"[server]\n{name} = {quoted}",
        "b.TOML": f"[Server]\n{name.upper().replace('-', '_')} = {quoted}",
        "c.YML": f"{name}: {text}",
        "d.conf": f"# etcd\n{name}: {quoted}",
        "e.json": f'{{\n\t"{name}": {quoted}\n}}',
    }.items():
        (path / file).write_text(content)
        yield load_config({}, {}, path / file)


@pytest.mark.parametrize(("name", "texts", "expected"), SPELLINGS)
def test_spellings_agree_in_every_source(tmp_path, name, texts, expected):
    """Flags, variables, TOML, YAML and JSON accept the same spellings."""
    for text in texts:
        for loaded in from_every_source(tmp_path, name, text):
            assert (loaded.config.get(name), loaded.warnings) == (expected, []), text


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--quota-backend-bytes=8G"], "ambiguous; write 8GiB .* or 8GB"),
        (["--quota-backend-bytes=1,5GB"], "like 512MB or 8GiB"),
        (["--snapshot-count=10.000"], "without separators"),
        (["--snapshot-count=10,000"], "without separators"),
        (["--heartbeat-interval=1500us"], "not a multiple of 1ms"),
        (["--auto-compaction-retention=1M"], "ambiguous; write m for minutes"),
        (["--auto-compaction-retention", "9" * 400], "too long"),
        (["--name", "=", "a"], "spaces around '='"),
        (["\u2013name", "a"], "long dash"),
    ],
)
def test_ambiguous_input_names_the_cause(arguments, message):
    """A value with two readings is never guessed."""
    with pytest.raises((ConfigError, UsageError), match=message):
        load_config(parse_flags(arguments), {})


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("quota-backend-bytes: 8", "a bare number is bytes"),
        ("max-request-bytes: 10", "a bare number is bytes"),
        ("heartbeat-interval: 1\nelection-timeout: 5", "is milliseconds"),
        ("grpc-keepalive-interval: 30", "nanoseconds"),
        ("self-signed-cert-validity: 365", "is years"),
        ("auto-compaction-retention: 10000", "use revision mode"),
        ("data-dir: 'a '", "white space"),
        ("name: \u201ca\u201d", "quotation mark"),
    ],
)
def test_unlikely_values_warn(tmp_path, line, message):
    """A valid value that cannot be meant gets one warning."""
    (tmp_path / "a.yml").write_text(line, "utf-8")
    (warning,) = load_config({}, {}, tmp_path / "a.yml").warnings
    assert message in warning


@pytest.mark.slow
@settings(max_examples=300, deadline=None, derandomize=True)
@given(
    st.sampled_from(sorted(all_settings())),
    st.text("019.,_-eEdMGiB =:/[\0\u0665~", max_size=8),
)
def test_no_value_crashes(name, text):
    """Any text is either accepted or rejected as a configuration error."""
    with suppress(ConfigError):
        assert load_config({name: text}, {}).origins[name]


@pytest.mark.parametrize(
    ("option", "text", "expected"),
    [
        ("block_cache_bytes", "1 GiB", 2**30),
        ("Write-Buffer-Bytes", "512MB", 512 * 10**6),
        ("stall_seconds_max", "2m", 120),
        ("COMPRESSION", "Zstd", "zstd"),
    ],
)
def test_plugin_options_have_the_same_spellings(tmp_path, option, text, expected):
    """Options take units and any letter case from --set, variables and files."""
    field = option.lower().replace("-", "_")
    file = tmp_path / "a.toml"
    file.write_text(f'[Backend.RocksDB]\n{option} = "{text}"')
    flags = {"backend": "rocksdb"}
    for loaded in (
        load_config(flags | {"set": [f"RocksDB.{option} = {text}"]}, {}),
        load_config(flags, {f"REVSTORE_SET_ROCKSDB_{field.upper()}": f"{text}\r"}),
        load_config(flags, {}, file),
    ):
        values = loaded.plugin_options["backend"]
        options = PluginManager().convert_options("backend", "rocksdb", values)
        assert getattr(options, field) == expected


def test_option_units_in_show(capsys):
    """``config show`` prints the parsed size, and explains an ambiguous one."""
    assert main(["config", "show", "--json", "--set=lmdb.map_bytes=1GiB"]) == 0
    assert (
        json.loads(capsys.readouterr().out)["backend.lmdb.map_bytes"]["value"] == 2**30
    )
    assert main(["config", "show", "--set=lmdb.map_bytes=1G"]) == 1
    assert "'1G' is ambiguous" in capsys.readouterr().err


SAMPLES = {
    "a.toml": '# Z\u00fcrich\n[server]\nname = "a" # \u00e9\ncors = [\n  "x",\n]\n',
    "a.yml": "# Z\u00fcrich\nname: >-\n  a\ncors: x # \u00e9\n",
    "work.toml": '# Z\u00fcrich\nvalue_bytes = "4KiB"\n[Mix]\nGET = "1"\n',
}
ENCODINGS = (
    "utf-8",
    "utf-8-sig",
    "utf-16",
    "utf-16-le",
    "utf-16-be",
    "utf-32",
    "cp1252",
)


@pytest.mark.parametrize("name", SAMPLES)
def test_files_as_editors_save_them(tmp_path, name):
    """The encoding, line endings and end of a file do not change the result."""
    file = tmp_path / name
    for encoding, newline, end in itertools.product(
        ENCODINGS, ("\n", "\r\n", "\r", " \r\n"), ("", "\n\n", "\n\x1a")
    ):
        text = SAMPLES[name].replace(">-\n ", "") if " " in newline else SAMPLES[name]
        file.write_bytes((text.rstrip() + end).replace("\n", newline).encode(encoding))
        if name == "work.toml":
            workload = find_workload(str(file))
            assert (workload.value_bytes, workload.mix) == (4096, {"get": 1})
        else:
            config = load_config({}, {}, file).config
            assert (config.name, config.cors) == ("a", ("x",))


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (
            'name = "a #\u00e9"'.encode("cp1252"),
            "not UTF-8: line 1 .* save it as UTF-8",
        ),
        ("name = 1".encode("utf-16")[:-1], "not valid UTF-16"),
        ("name = \u201ca\u201d".encode(), "left double quotation mark"),
        (b'data-dir = "C:\\data"', "single quotes"),
        (b"quota-backend-bytes = 8GiB", "in quotes"),
        (b"```toml", "Markdown fence"),
        (b"pre-vote = True", "lower case"),
    ],
)
def test_damaged_toml_names_the_cause(tmp_path, content, message):
    """A file that cannot be read with certainty says how to fix it."""
    (tmp_path / "a.toml").write_bytes(content)
    with pytest.raises(ConfigError, match=message):
        load_config({}, {}, tmp_path / "a.toml")


@pytest.mark.parametrize(
    "flag", ["--backend=nosuch", "--peer-transport=nosuch", "--set=lmdb.nosuch=1"]
)
def test_show_rejects_unknown_plugins_and_options(capsys, flag):
    """``config show`` prints nothing for a configuration that cannot start."""
    assert main(["config", "show", flag]) == 1
    out, err = capsys.readouterr()
    assert out == ""
    assert "'nosuch'" in err
