"""Every form of a report says what was measured, and how."""

import html
import json
import re
import shlex
from importlib import metadata

import pytest
from msgspec.structs import replace

from revstore import redaction
from revstore.cli.main import main
from revstore.version import revstore_version
from revstore_bench import digest, guide, host, page, software
from revstore_bench.invocation import without_secrets
from revstore_bench.results import Comparison, Result, Run, Software, load, save
from revstore_bench.subjects import CLUSTER, EMBEDDED, parse_subject
from tests.support.bench_results import builtin, compared
from tests.support.repository import REPOSITORY

WORKLOAD = 'keys = 2000\nkey_bytes = 20\nvalue_bytes = 480\nnotes = ["One field."]\n'
RESULT_FILES = [
    *sorted(REPOSITORY.glob("tests/conformance/bench/testdata/*.parquet")),
    *sorted(REPOSITORY.glob("docs/runs/*.parquet")),
]
FILE_FORMS = ("html", "markdown", "guide")
NOISE = (0.98, 1.0, 1.01, 0.99, 1.0, 1.02, 1.0, 0.99, 1.01, 1.0)


def measured(name="ycsb-a", **machine):
    comparison = Comparison(name, name, workload=WORKLOAD, is_steady=True)
    results = [
        Result(
            comparison,
            subject,
            "not synced" if subject == "hasty" else "synced",
            [{"rate": rate * noise, "measured_s": 1.5} for noise in NOISE],
            left_out={"written": "too little was written"},
            software=[Software("backend", subject, f"lib{subject} 4.2", "cache=7")],
        )
        for subject, rate in {
            "fast": 900,
            "fair": 300,
            "slow": 100,
            "hasty": 9e3,
        }.items()
    ]
    results.append(Result(comparison, "raw-lmdb", "synced", problem="disk full"))
    command = "revstore bench compare 'my kv'"
    facts = {host.COMMAND: command, host.DISK: "Quick 9000", host.SYNC: "111 us"}
    return Run(facts | machine, results)


def report(form, files, capsys):
    """Return a report's text without its markup."""
    path = files[0].with_name("page")
    flags = [f"--{form}={path}"] if form in FILE_FORMS else [f"--{form}"]
    assert main(["bench", "report", *map(str, files), *flags[: form != "text"]]) == 0
    printed = capsys.readouterr().out
    if form == "html":
        return html.unescape(path.read_text())
    return path.read_text().replace("\\", "") if form in FILE_FORMS else printed


@pytest.mark.parametrize("form", ["text", *FILE_FORMS])
def test_a_report_states_its_setting(form, tmp_path, capsys):
    """It also has each pair, the failures, and the subject that is not ranked."""
    save(measured(), tmp_path / "run.parquet")
    text = report(form, [tmp_path / "run.parquet"], capsys)
    facts = [
        "2,000 keys of 20 B, values of 480 B",
        "hasty may lose acknowledged writes",
        "Quick 9000",
        "111 us",
        "libfair 4.2",
        "cache=7",
        "revstore bench compare 'my kv'",
        "overwritten twice",
        "15 s",
        "One field.",
        "No write amplification: too little was written",
        "fair leads slow: 3.00 x",
        "raw-lmdb failed during ycsb-a: disk full",
    ]
    assert [fact for fact in facts if fact not in text] == []


@pytest.mark.parametrize("form", ["text", *FILE_FORMS, "json"])
def test_unlike_files_are_not_merged_in_silence(form, tmp_path, capsys):
    """Other machines, other durability and a replaced workload are all named."""
    first, second = measured(processor="one"), measured(processor="two")
    first.results += measured("other").results
    second.results[0].durability = "not synced"
    for result in second.results:
        result.comparison = replace(result.comparison, workload="keys = 5\n")
    files = [tmp_path / "a.parquet", tmp_path / "b.parquet"]
    save(first, files[0])
    save(second, files[1])
    text = report(form, files, capsys)
    assert "a.parquet and b.parquet were not measured alike (processor: one and" in text
    assert "ycsb-a from a.parquet is left out: b.parquet has another workload" in text
    assert "fast differs between the files: not synced and synced" in text


def test_a_report_claims_no_check_that_did_not_happen():
    """An old file has none, and Ctrl-C skips that of the last workload."""
    checked = compared(builtin("ycsb-b"), {"lmdb": 1000})
    checked[0].checked_answers = 2500
    assert "2,500 keys for each result." in digest.as_text(Run({}, checked))
    merged = Run({}, checked + compared(builtin("queue"), {"lmdb": 1000}))
    assert "each result, except for some or all in queue." in digest.as_text(merged)


def test_names_stay_text():
    """Markup in a title, a name or a command is shown, and breaks no table."""
    from markdown_it import MarkdownIt

    name = "<i>*a*|`b`|[c](d)_"
    run = measured(name, **{host.COMMAND: f"x\n```\n{name}"})
    run.results[0].subject = name
    converter = MarkdownIt().enable("table")
    documents = [guide.render(run, "plots"), digest.as_markdown(run)]
    for text in (page.render(run), *map(converter.render, documents)):
        assert not re.search("<i>|<em>|<a ", text)
        assert "*a*" not in html.unescape(text).replace(name, "")


@pytest.mark.parametrize(
    ("typed", "shown"),
    [
        (
            "--record http://me:hunter22@db:2379",
            "--record http://me:<redacted>@db:2379",
        ),
        ("--record=me:hunter22@db:2379", "--record=me:<redacted>@db:2379"),
        ("http://db/?a=1&sig=hunter22", "http://db/?a=1&sig=<redacted>"),
        ("--user me:hunter22 --password=x", "--user <redacted> --password=<redacted>"),
        ("--flag=--set=kv.api_token=hunter22", "--flag=--set=kv.api_token=<redacted>"),
        ("pg pg:dsn=x://me:pg@db", "pg pg:dsn=x://me:<redacted>@db"),
        (
            "rocksdb:compression=none,bloom_bits=1",
            "rocksdb:compression=none,bloom_bits=1",
        ),
    ],
)
def test_a_command_keeps_no_secret(typed, shown, monkeypatch):
    """All else stays as it was typed."""
    monkeypatch.setattr(redaction, "_secrets", set())
    assert without_secrets(typed.split()) == shown.split()


@pytest.mark.slow
def test_plugins_are_named_with_their_engines():
    """A cluster also has the plugins that nobody chose."""
    backend, *parts = software.describe(parse_subject("rocksdb:bloom_bits=7"), CLUSTER)
    driver = f"revstore {revstore_version()}, rocksdict {metadata.version('rocksdict')}"
    assert re.fullmatch(rf"{driver}, RocksDB [\d.]+", backend.version)
    assert "bloom_bits=7" in backend.options
    assert [part.name for part in parts] == ["segment", "raft", "grpc", "tcp"]
    for name, engine in {"lmdb:engine=1.0": "LMDB 1.0", "raw-lmdb": "LMDB 0.9"}.items():
        assert engine in software.describe(parse_subject(name), EMBEDDED)[0].version


@pytest.mark.slow
def test_a_run_records_its_command(tmp_path, monkeypatch, capsys):
    """A shell would split it into the arguments that were given."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "my 'own'.toml").write_text("keys = 100\n[mix]\nget = 1\n")
    command = [
        "bench",
        "compare",
        "lmdb",
        "--workload",
        "my 'own'.toml",
        "--minutes=.01",
    ]
    assert main(command) == 0
    capsys.readouterr()
    document = json.loads(report("json", [tmp_path / "results.parquet"], capsys))
    machine = document["machines"]["results.parquet"]
    assert shlex.split(machine[host.COMMAND]) == ["revstore", *command]
    assert "LMDB" in document["workloads"][0]["results"][0]["software"][0]["version"]


@pytest.mark.slow
@pytest.mark.sample("0.5.0", "shapes")
@pytest.mark.parametrize("path", RESULT_FILES, ids=lambda path: path.stem)
def test_files_of_every_release_open(path, tmp_path, capsys):
    """Each is reported in every form, and equal to itself as a baseline."""
    results = load([path]).results
    failed = any(result.problem for result in results)
    assert main(["bench", "report", str(path), f"--baseline={path}"]) == failed
    assert "Machine:" in capsys.readouterr().out
    forms = ("html", "markdown", "csv")
    flags = [f"--{form}={tmp_path / form}" for form in forms]
    assert main(["bench", "report", str(path), *flags]) == 0
    for form in forms:
        assert results[0].subject in (tmp_path / form).read_text()
