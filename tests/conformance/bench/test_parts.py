"""Logs, consensus plugins and transports as contenders of ``revstore bench compare``."""

import tomllib
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

import revstore
from revstore.cli.main import main
from revstore.cli.plugin_options import GivenOptions
from revstore.errors import ConfigError, UsageError
from revstore_bench.comparisons import WorkloadBenchmark
from revstore_bench.engines import RawFile
from revstore_bench.parts import Part, log_service, split_options
from revstore_bench.results import load
from revstore_bench.servers import BenchCluster
from revstore_bench.subjects import (
    CLUSTER,
    DURABLE,
    EMBEDDED,
    RELAXED,
    SERVER,
    parse_subjects,
)
from revstore_bench.workload import Workload
from revstore_member.replica.startup.manifest import layer_names, read_manifest
from tests.support.bench import TINY_BUDGET, run
from tests.support.plugins.distributions import site
from tests.support.repository import REPOSITORY
from tests.support.stores.layers import write_keys

__all__ = ["site"]

PUTS = Workload(name="puts", mix={"put": 1}, keys=100, value_bytes=50, clients=4)


@pytest.fixture
def _examples(site, monkeypatch):
    """Install two of the templates, for this process and its children."""
    for name in ("sqlitelog", "sharedfile"):
        site.distribution(f"revstore-{name}", {name: f"revstore_{name}.plugin"})
        source = REPOSITORY / f"examples/revstore-{name}/src"
        monkeypatch.setenv("PYTHONPATH", f"{source}:{site.root}", prepend=":")


def test_every_combination_takes_part():
    """A reference subject has no plugins, so it takes part once."""
    parts = {"wal": ["segment:unsafe_no_fsync=true"], "transport": ["tcp", "grpc"]}
    subjects = parse_subjects(["lmdb", "memory"], SERVER, parts)
    assert [subject.name for subject in subjects] == [
        f"{backend} + segment:unsafe_no_fsync=true + {transport}"
        for backend in ("lmdb", "memory")
        for transport in ("tcp", "grpc")
    ]
    assert {subject.durability for subject in subjects} == {RELAXED}
    raw, _ = parse_subjects(["raw-file", "lmdb"], EMBEDDED, {"wal": ["segment"]})
    assert (raw.name, raw.parts) == ("raw-file", {})


def test_layers_combine_with_each_backend(tmp_path):
    """Servers and embedded stores get the same layers, whose paths stay out of the name."""
    keys = write_keys(tmp_path / "keys", 1)
    choices = ["none", f"encrypt:key-file={keys}"]
    raw, plain, encrypted = parse_subjects(
        ["raw-file", "lmdb"], EMBEDDED, layers=choices
    )
    names = [raw.name, plain.name, encrypted.name]
    assert names == ["raw-file", "lmdb", "lmdb + encrypt"]
    flags = {"--layer=encrypt", f"--set=layer.encrypt.key-file={keys}"}
    assert set(encrypted.flags()) - set(plain.flags()) == flags
    revstore.open(tmp_path / "data", **encrypted.arguments()).close()
    assert layer_names(read_manifest(tmp_path / "data")) == ["encrypt"]
    given = GivenOptions([f"encrypt.key-file={keys}"], environ={})
    (same,) = parse_subjects(["lmdb"], EMBEDDED, given=given, layers=["encrypt"])
    assert same.layers[0].options == {"key_file": f"{keys}"}
    with pytest.raises(ConfigError, match="needs its key"):
        parse_subjects(["lmdb"], EMBEDDED, layers=["encrypt"])


def test_secret_stays_out_of_the_name():
    """The name goes into every table and file."""
    parts = {"consensus": ["postgres:url=postgresql://me:sesame@127.0.0.1:1/db"]}
    (subject,) = parse_subjects(["lmdb"], CLUSTER, parts)
    assert subject.name == "postgres:url=<redacted>"


def test_url_may_list_several_hosts():
    """Splitting at every comma would also print a part of the password in an error."""
    url = "postgresql://me:se,same@127.0.0.1:1,127.0.0.1:2/db?sslmode=disable"
    options = {"url": url, "timeout_s": "3"}
    assert split_options(f"postgres:url={url},timeout_s=3") == ("postgres", options)


@pytest.mark.usefixtures("_examples")
def test_temporary_service_is_on_the_measured_disk(tmp_path):
    """In a temporary directory in memory, an external log would beat Raft unfairly."""
    (members := tmp_path / "members").mkdir()
    with log_service(Part("consensus", "sharedfile"), members):
        config = tomllib.loads((members / "log-service.toml").read_text())
        path = Path(config["consensus"]["sharedfile"]["path"])
        assert path.is_relative_to(tmp_path)
    assert not path.parent.exists()


@pytest.mark.usefixtures("_examples")
def test_interrupted_close_stops_everything(tmp_path, monkeypatch):
    """Members have sessions of their own, so Ctrl-C does not reach them."""
    monkeypatch.setattr(BenchCluster, "spawn", lambda *_: Mock())
    monkeypatch.setattr(BenchCluster, "leader", Mock())
    (subject,) = parse_subjects(["lmdb"], CLUSTER, {"consensus": ["sharedfile"]})
    cluster = BenchCluster(subject, tmp_path / "run" / "members", 3)
    cluster.members[0].stop.side_effect = KeyboardInterrupt
    with pytest.raises(KeyboardInterrupt):
        cluster.close()
    assert [member.stop.call_count for member in cluster.members] == [1, 1, 1]
    assert [path.name for path in (tmp_path / "run").iterdir()] == ["members"]


@pytest.mark.parametrize(
    ("role", "text", "level", "advice"),
    [
        ("consensus", "solo", CLUSTER, "use --as server"),
        ("consensus", "raft", EMBEDDED, "requires --as server or"),
        ("peer-transport", "tcp", SERVER, "requires --as cluster"),
        ("peer-transport", "grpcio", CLUSTER, "use --transport"),
        ("transport", "etcd", SERVER, "use --peer-transport"),
        ("wal", "segment:fast", EMBEDDED, "NAME:option=value"),
    ],
)
def test_part_that_cannot_run_is_refused(role, text, level, advice):
    """The error comes before anything starts."""
    with pytest.raises(UsageError, match=advice):
        parse_subjects(["lmdb"], level, {role: [text]})


@pytest.mark.slow
@pytest.mark.usefixtures("_examples")
def test_installed_log_is_compared(tmp_path, monkeypatch):
    """No backend has to be named."""
    monkeypatch.chdir(tmp_path)
    Path("mine.toml").write_text("keys = 100\n[mix]\nput = 100\n")
    logs = ["--wal=segment", "--wal=sqlitelog"]
    rest = ["--workload=mine.toml", f"--minutes={TINY_BUDGET}"]
    assert main(["bench", "compare", *logs, *rest]) == 0
    results = load([Path("results.parquet")]).results
    assert [(r.subject, r.problem) for r in results] == [
        ("segment", ""),
        ("sqlitelog", ""),
    ]
    assert all(result.values("rate") for result in results)


@pytest.mark.slow
@pytest.mark.usefixtures("_examples")
def test_three_members_are_measured_on_an_external_log(tmp_path):
    """The template's members use a temporary service, and the chosen transports."""
    parts = {"consensus": ["sharedfile"], "transport": ["tcp"]}
    subjects = parse_subjects(["lmdb"], CLUSTER, parts | {"peer-transport": ["grpc"]})
    (result,) = run(WorkloadBenchmark(PUTS, CLUSTER), tmp_path, *subjects)
    assert result.problem == ""
    assert result.values("rate")
    assert result.values("p50_us")
    logs = [path.read_text() for path in tmp_path.glob("*/m?.log")]
    assert len(logs) == 3
    assert all('"consensus":"sharedfile"' in log and "tcp://" in log for log in logs)


@pytest.mark.slow
@pytest.mark.usefixtures("_examples")
def test_store_in_the_users_service_is_deleted(tmp_path):
    """A benchmark must never write to a store that someone uses."""
    from revstore_sharedfile.declarations import Options
    from revstore_sharedfile.plugin import open_log

    path = f"{tmp_path / 'log.db'}"
    with closing(open_log(Options(path))) as log:
        log.create(7)
        parts = {"consensus": [f"sharedfile:path={path}"]}
        (subject,) = parse_subjects(["lmdb"], SERVER, parts)
        BenchCluster(subject, tmp_path / "members").close()
        assert log.head().last_index == 0
        with log._transaction() as db:
            assert db.execute("SELECT store FROM records").fetchall() == [("default",)]


def test_raw_file_on_macos(tmp_path, monkeypatch):
    """Python has neither fdatasync nor posix_fallocate there."""
    monkeypatch.delattr("os.fdatasync", raising=False)
    monkeypatch.delattr("os.posix_fallocate", raising=False)
    engine = RawFile(tmp_path)
    engine.put([(b"key", b"value")])
    engine.close()
    assert b"keyvalue" in (tmp_path / "log").read_bytes()


DECLARING = """
    import msgspec
    from revstore.hookspecs import BackendPlugin, WalPlugin, hookimpl
    from revstore.interfaces.backend import BackendCapabilities, Durability
    from revstore.interfaces.wal import WalCapabilities

    class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
        lazy: bool = {is_lazy}

    COMMON = dict(
        name="{name}", summary="x", api_version=2, options=Options,
        flag_options={{"unsafe-no-fsync": "lazy"}},
    )

    @hookimpl
    def revstore_register_wal(register):
        register(WalPlugin(
            capabilities=WalCapabilities(persistent=True),
            factory=lambda directory, metadata, threaded, options: None, **COMMON,
        ))

    @hookimpl
    def revstore_register_backend(register):
        register(BackendPlugin(
            capabilities=BackendCapabilities(Durability.{level}, persistent=True),
            factory=lambda directory, keyspaces, options: None, **COMMON,
        ))
"""


@pytest.mark.parametrize(
    ("backend", "wal", "durability"),
    [
        ("lmdb", "mine", DURABLE),
        ("lmdb", "mine:lazy=true", RELAXED),
        ("lmdb:wal.lazy=true", "mine", RELAXED),
        ("lmdb", "lazy", RELAXED),
        ("lmdb", "lazy:lazy=false", DURABLE),
        ("mine", "segment", DURABLE),
        ("mine:lazy=true", "segment", RELAXED),
        ("weak", "segment", RELAXED),
        ("memory", "segment", DURABLE),
    ],
)
def test_durability_is_what_the_plugins_declare(backend, wal, durability, site):
    """The option that skips syncs can have any name, and be on by default."""
    for name, level in (("mine", "SYNC"), ("lazy", "SYNC"), ("weak", "ORDERED")):
        source = DECLARING.format(name=name, is_lazy=name == "lazy", level=level)
        site.plugin(name, source)
    (subject,) = parse_subjects([backend], EMBEDDED, {"wal": [wal]})
    assert subject.durability == durability
