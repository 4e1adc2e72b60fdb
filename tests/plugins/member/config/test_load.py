"""Merging the profile, file, environment and flags into one configuration."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from revstore_percall.plugin import revstore_register_transport

from revstore.errors import ConfigError, UsageError
from revstore.plugin import OptionText, PluginManager
from revstore_member.server.config.all_flags import all_settings
from revstore_member.server.config.formats import Format, format_value, parse_value
from revstore_member.server.config.load import ConfigProblems
from revstore_member.server.config.parser import parse_flags
from revstore_member.server.config.plugins import plugin_problems
from revstore_member.server.config.profiles import PROFILES
from tests.support.config import load

TLS = "--cert-file=a --key-file=b --listen-client-urls=https://127.0.0.1:1"
MIXED_TLS = "--listen-client-urls=https://127.0.0.1:1,http://127.0.0.1:2"


@pytest.mark.parametrize("transport", ["percall", "grpc"])
@pytest.mark.parametrize(("scheme", "count"), [("percall", 0), ("other", 2)])
def test_transport_url_scheme(transport: str, scheme: str, count: int) -> None:
    """A custom URL scheme is valid if an installed transport defines it."""
    manager = PluginManager()
    revstore_register_transport(manager.register)
    loaded = load(
        f"--listen-client-urls={scheme}://127.0.0.1:1", f"--transport={transport}"
    )
    assert len(plugin_problems(loaded, manager)) == count


def problems(*flags: str, **sources: Any) -> tuple[str, ...]:
    """Return the problems with a configuration."""
    with pytest.raises(ConfigProblems) as caught:
        load(*flags, **sources)
    return caught.value.problems


def toml(path: Path, text: str) -> Path:
    """Write a TOML configuration file."""
    file = path / "revstore.toml"
    file.write_text(text, encoding="utf-8")
    return file


@pytest.mark.parametrize("setting", all_settings().values(), ids=all_settings())
def test_defaults_round_trip_as_flags(setting: Any) -> None:
    """Each documented default parses to the actual default."""
    if setting.syntax is not Format.RETENTION:
        assert parse_value(setting.syntax, setting.default_text()) == setting.default


@pytest.mark.slow
@given(
    st.dictionaries(
        st.text("abcxyz-_", min_size=1),
        st.lists(st.just("http://10.0.0.1:2380"), min_size=1, max_size=3).map(tuple),
        max_size=4,
    )
)
def test_clusters_round_trip(members: dict[str, tuple[str, ...]]) -> None:
    """A cluster formatted as a flag parses back to the same members."""
    assert parse_value(Format.CLUSTER, format_value(Format.CLUSTER, members)) == members


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        (["--name", "a"], {"name": "a"}),
        (["-name", "a"], {"name": "a"}),
        (["--name=a=b"], {"name": "a=b"}),
        (["--name", "a", "--name=b"], {"name": ["a", "b"]}),
        (["--pre-vote", "--name=a"], {"pre-vote": "true", "name": "a"}),
        (["-pre-vote=false"], {"pre-vote": "false"}),
        (["--name", "--odd"], {"name": "--odd"}),
        (["--name=a", "--"], {"name": "a"}),
        (["-h"], {"help": "true"}),
        (["--set", "a.b=1", "--set=a.c=2"], {"set": ["a.b=1", "a.c=2"]}),
        (["--experimental-memory-mlock"], {"experimental-memory-mlock": "true"}),
    ],
)
def test_go_flag_syntax(args: list[str], expected: Any) -> None:
    """One or two dashes, optional '=' and bare booleans work; repeated values are listed."""
    assert parse_flags(args) == expected


@pytest.mark.parametrize(
    ("args", "message"),
    [
        (["--nam=x"], "unknown flag --nam; did you mean --name"),
        (["--name"], "--name needs a value"),
        (["stray"], "'stray' is not a flag"),
        (["--pre-vote", "false"], "'false' is not a flag; a boolean takes its value"),
        (["--", "x"], "'x' is not a flag"),
        (["-"], "'-' is not a flag"),
    ],
)
def test_command_line_errors(args: list[str], message: str) -> None:
    """Each error names the argument and suggests a fix."""
    with pytest.raises(UsageError, match=message):
        parse_flags(args)


def test_source_precedence_and_origins(tmp_path: Path) -> None:
    """The precedence is default < profile < file < ETCD_ < REVSTORE_ < flag."""
    file = toml(
        tmp_path,
        '[server]\nprofile = "large-data"\nname = "f"\nmax-txn-ops = 1\n'
        "compaction-batch-limit = 7\n",
    )
    environ = {
        "ETCD_NAME": "e",
        "REVSTORE_NAME": "r",
        "ETCD_MAX_TXN_OPS": "2",
        "ETCD_DATA_DIR": "",
    }
    loaded = load("--name=g", file=file, environ=environ)
    config, origins = loaded.config, loaded.origins
    assert (config.backend, origins["backend"]) == ("rocksdb", "profile large-data")
    assert config.compaction_batch_limit == 7
    assert origins["compaction-batch-limit"] == f"{file}:5"
    assert config.max_txn_ops == 2
    assert origins["max-txn-ops"] == "environment ETCD_MAX_TXN_OPS"
    assert (config.name, origins["name"]) == ("g", "flag --name")
    assert load(environ=environ).config.name == "r"
    assert Path(config.data_dir) == Path.cwd() / "g.revstore"
    assert origins["data-dir"] == "derived from name"
    assert origins["wal-dir"] == "default"


def test_defaults_are_valid() -> None:
    """A server starts with no settings, and every value has an origin."""
    loaded = load()
    assert loaded.warnings == []
    assert loaded.config.initial_cluster == {"default": ("http://localhost:2380",)}
    assert set(loaded.origins) == set(all_settings())


def test_advertised_urls_default_to_listen_urls() -> None:
    """advertise-client-urls defaults to the listen URLs."""
    loaded = load("--listen-client-urls=http://127.0.0.1:5")
    assert loaded.config.advertise_client_urls == ("http://127.0.0.1:5",)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--heartbeat-interval=300", "must be at least 5 times heartbeat-interval"),
        ("--election-timeout=50001", "must be at most 50000"),
        ("--heartbeat-interval=0", "must be at least 1"),
        ("--peer-client-cert-file=x", "must be set together"),
        ("--heartbeat-interval=1.5", "not an integer"),
        ("--watch-progress-notify-interval=50ms", "must be at least 100ms"),
        (
            "--discovery-srv=x --initial-cluster=default=http://localhost:2380",
            "discovery-srv and initial-cluster are mutually exclusive",
        ),
        (
            "--peer-cert-allowed-cn=a --peer-cert-allowed-hostname=b "
            "--peer-trusted-ca-file=c",
            "mutually exclusive",
        ),
        (
            "--tls-min-version=TLS1.3 --tls-max-version=TLS1.2",
            "is above tls-max-version",
        ),
        (
            "--tls-min-version=TLS1.3 --cipher-suites=TLS_RSA_WITH_RC4_128_SHA",
            "only TLS 1.3 is enabled",
        ),
        ("--cipher-suites=TLS_RSA_WITH_RC4", "did you mean 'TLS_RSA_WITH_RC4_128_SHA'"),
        ("--bcrypt-cost=3", "must be at least 4"),
        ("--pre-vote=maybe", "neither true nor false"),
        ("--max-txn-ops=99999999999999999999", "does not fit in 64 bits"),
        ("--initial-cluster-state=old", "'old' is not one of 'new', 'existing'"),
        ("--profile=kubernets", "did you mean 'kubernetes'"),
        ("--log-level=loud", "is not one of"),
        ("--corrupt-check-time=5", "for example 100ms"),
        ("--listen-client-urls=127.0.0.1:2379", "must start with http://"),
        ("--listen-client-urls=http://host.example:1", "use an IP address"),
        ("--listen-client-urls=http://127.0.0.1", "has no port"),
        ("--listen-client-urls=http://127.0.0.1:99999", "is not a URL"),
        ("--listen-client-urls=http://127.0.0.1:1/x", "must end after the port"),
        ("--listen-client-urls=http://:1", "has no host"),
        ("--listen-client-urls=unix://", "has no path"),
        ("--listen-client-urls=", "needs at least one URL"),
        ("--listen-client-urls=http://0.0.0.0:1", "is not routable"),
        ("--listen-client-urls=https://127.0.0.1:1", "needs cert-file and key-file"),
        ("--listen-metrics-urls=https://127.0.0.1:1", "needs cert-file and key-file"),
        ("--listen-metrics-urls=http://localhost:2379", "already in listen-client"),
        ("--cert-file=a", "must be set together"),
        (f"{TLS} --client-cert-auth", "needs trusted-ca-file"),
        (
            f"{TLS} --client-cert-auth --trusted-ca-file=c {MIXED_TLS}",
            "has a URL without TLS",
        ),
        ("--initial-cluster=b=http://10.0.0.1:2380", "but not this member"),
        ("--initial-cluster=default=http://10.0.0.1:2380", "they must match"),
        ("--initial-cluster=nonsense", "not of the form name=http"),
        ("--feature-gates=Nope=true", "unknown gate Nope"),
        ("--feature-gates=AllBeta", "not of the form Name=true"),
        ("--auth-token=magic", "use 'simple' or 'jwt"),
        ("--auth-token=jwt,pub-key=x", "sign-method"),
        ("--auto-compaction-retention=x", "a number of hours, or a duration"),
        ("--auto-compaction-retention=-1", "is negative"),
        (
            "--auto-compaction-mode=revision --auto-compaction-retention=1h",
            "a number of revisions",
        ),
        ("--name=", "name must not be empty"),
        ("--name=a,b", "must not contain"),
        ("--set=lmdb", "not of the form plugin.option=value"),
        ("--set=rocksdb.x=1", "'rocksdb' is not in use (using consensus raft"),
        ("--set=wal.lmdb.x=1", "'lmdb' is not in use"),
        ("--enable-log-rotation --log-rotation-config-json={", "log-rotation-config"),
    ],
)
def test_invalid_value_errors(flags: str, message: str) -> None:
    """Each invalid value or combination yields one problem that names the flag."""
    (problem,) = problems(*flags.split())
    assert message in problem
    assert problem.startswith(("flag --", "default", "derived"))


def test_opposite_choice_is_not_suggested():
    """That profile has another backend."""
    (problem,) = problems("--profile=write-heavy")
    assert "did you mean" not in problem


def test_prometheus_needs_no_certificate() -> None:
    """Metrics may be served without TLS even if clients need certificates."""
    clients = [*TLS.split(), "--client-cert-auth", "--trusted-ca-file=c"]
    load(*clients, "--listen-metrics-urls=http://127.0.0.1:2")


def test_all_problems_are_reported_together(tmp_path: Path) -> None:
    """Every error in a file is reported with its line number."""
    file = toml(
        tmp_path,
        "top = 1\n"
        "[server]\n"
        'nam = "x"\n'
        "max-txn-ops = true\n"
        'pre-vote = "maybe"\n'
        "corrupt-check-time = 5\n"
        "data-dir = 5\n"
        "max-request-bytes = 5\nmax_request_bytes = 6\n"
        "host-whitelist = [1]\n"
        "[servr]\nx = 1\n"
        "[backend]\nlmdb = 3\n",
    )
    reported = problems(file=file)
    origins = [message.partition(": ")[0] for message in reported]
    assert origins == [f"{file}:{line}" for line in (1, 3, 4, 5, 6, 7, 9, 10, 11, 14)]
    texts = " | ".join(reported)
    for part in (
        "top is outside a table; put it under [server]",
        "unknown setting nam; did you mean name?",
        "expected an integer, not True",
        "'maybe' is neither true nor false",
        "expected a quoted duration like '5s', not 5",
        "expected a string, not 5",
        "max_request_bytes and max-request-bytes are the same setting",
        "every list item must be a string",
        "servr is not a known table; did you mean 'server'?",
        "lmdb must be in a plugin table: [backend.NAME]",
    ):
        assert part in texts


def test_native_toml_types(tmp_path: Path) -> None:
    """Native TOML types are accepted where the equivalent flag takes a string."""
    file = toml(
        tmp_path,
        "[server]\n"
        'initial-cluster = ["a=http://10.0.0.1:2380", "b=http://10.0.0.2:2380"]\n'
        'name = "a"\ninitial_advertise_peer_urls = ["http://10.0.0.1:2380"]\n'
        "feature-gates = { LeaseCheckpoint = true }\n"
        'auto-compaction-mode = "revision"\nauto-compaction-retention = 1000\n',
    )
    config = load(file=file).config
    assert sorted(config.initial_cluster) == ["a", "b"]
    assert config.feature_gates == {"LeaseCheckpoint": True}
    assert config.auto_compaction_retention == 1000


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (None, "cannot be read: No such file"),
        (b"[server\n", "is not valid TOML: .*line 1"),
        (b"\nname = '\xe9'", "is not UTF-8: line 2"),
    ],
)
def test_unreadable_file_errors(
    tmp_path: Path, content: bytes | None, message: str
) -> None:
    """The error says why the file could not be read."""
    file = tmp_path / "x.toml"
    if content is not None:
        file.write_bytes(content)
    with pytest.raises(ConfigError, match=message):
        load(file=file)


def test_config_file_from_variable_and_flag(tmp_path: Path) -> None:
    """--config and REVSTORE_CONFIG both select the configuration file."""
    file = toml(tmp_path, '[server]\nname = "x"\n')
    assert load(f"--config={file}").config.name == "x"
    assert load(environ={"REVSTORE_CONFIG": str(file)}).config.name == "x"


def test_unknown_variables_only_warn() -> None:
    """Images and old scripts leave variables with our prefix."""
    environ = {"REVSTORE_PORT": "2379", "ETCD_NMAE": "x", "ETCDCTL_API": "3"}
    warnings = load(environ=environ).warnings
    assert len(warnings) == 2
    assert "did you mean name?" in warnings[0]
    assert "REVSTORE_PORT" in warnings[1]


@pytest.mark.parametrize(
    ("mode", "text", "expected"),
    [
        ("periodic", "1", 3600.0),
        ("periodic", "30m", 1800.0),
        ("periodic", "0", 0.0),
        ("revision", "1000", 1000),
    ],
)
def test_retention_depends_on_mode(mode: str, text: str, expected: float) -> None:
    """A bare number means hours in periodic mode, and revisions in revision mode."""
    flags = [f"--auto-compaction-retention={text}", f"--auto-compaction-mode={mode}"]
    assert load(*flags).config.auto_compaction_retention == expected


def test_risky_values_warn() -> None:
    """Valid but risky values produce a warning."""
    loaded = load(
        "--unsafe-no-fsync",
        "--max-request-bytes=20000000",
        "--quota-backend-bytes=9000000000",
        "--auto-compaction-mode=revision",
        "--enable-log-rotation",
        '--log-rotation-config-json={"compres":true}',
        "--cert-file=a",
        "--key-file=b",
    )
    assert [message.partition(": ")[0] for message in loaded.warnings] == [
        "flag --cert-file",
        "flag --log-rotation-config-json",
        "flag --unsafe-no-fsync",
        "flag --max-request-bytes",
        "flag --quota-backend-bytes",
        "flag --auto-compaction-mode",
    ]


def test_plugin_option_precedence(tmp_path: Path) -> None:
    """For plugin options too, flags override variables, which override the file."""
    file = toml(
        tmp_path, "[backend.lmdb]\na = 1\nb = 1\nc = 1\n[backend.rocksdb]\nz = 1\n"
    )
    loaded = load(
        "--set=lmdb.c=3",
        "--set=wal.segment.d-e=4",
        file=file,
        environ={"REVSTORE_SET_LMDB_B": "2", "REVSTORE_SET_LMDB_C": "2"},
    )
    assert loaded.plugin_options["backend"] == {"a": 1, "b": "2", "c": "3"}
    assert isinstance(loaded.plugin_options["backend"]["b"], OptionText)
    assert loaded.plugin_options["wal"] == {"d_e": "4"}
    assert loaded.origins["backend.lmdb.a"] == f"{file}:2"
    assert loaded.origins["backend.lmdb.b"] == "environment REVSTORE_SET_LMDB_B"
    assert loaded.origins["wal.segment.d_e"] == "flag --set"
    assert len(loaded.warnings) == 1
    assert "z has no effect: plugin 'rocksdb' is not in use" in loaded.warnings[0]


def test_rejects_option_variable_for_unused_plugin() -> None:
    """REVSTORE_SET_ for an unused plugin is an error that lists the plugins in use."""
    reported = problems(environ={"REVSTORE_SET_NOPE_X": "1"})
    assert "with one of GRPC, LMDB, RAFT, SEGMENT" in reported[0]


def test_old_boolean_flags_become_gates() -> None:
    """Gates from several flags are merged; the last value for a gate wins."""
    loaded = load(
        "--feature-gates=AllBeta=true,LeaseCheckpoint=false",
        "--experimental-enable-lease-checkpoint",
        "--profile=kubernetes",
    )
    assert loaded.config.feature_gates == {
        "InitialCorruptCheck": True,
        "AllBeta": True,
        "LeaseCheckpoint": True,
    }
    assert problems("--experimental-enable-lease-checkpoint=x")


@pytest.mark.parametrize("name", sorted(PROFILES))
def test_profiles_are_valid_and_overridable(name: str) -> None:
    """Every profile value is valid, and flags override it."""
    profile = PROFILES[name]
    loaded = load(f"--profile={name}")
    for setting, value in profile.settings.items():
        text = format_value(all_settings()[setting].syntax, value)
        assert parse_value(all_settings()[setting].syntax, text) == value
        explicit = load(f"--{setting}={text}")
        assert loaded.config.get(setting) == explicit.config.get(setting)
        assert value != all_settings()[setting].default or setting in (
            "backend",
            "consensus",
        )
    assert load(f"--profile={name}", "--backend=memory").config.backend == "memory"
    assert load(f"--profile={name.upper()}").config == loaded.config


@pytest.mark.parametrize("name", sorted(PROFILES))
def test_profile_options_exist(name: str) -> None:
    """Plugins accept the options that profiles set for them."""
    manager = PluginManager({})
    for (kind, plugin), options in PROFILES[name].options.items():
        manager.convert_options(kind, plugin, options)  # type: ignore[arg-type]


def test_profile_options_apply_only_to_their_plugin() -> None:
    """A profile option is silently ignored unless its plugin is in use."""
    assert load("--profile=embedded").plugin_options["backend"]
    other = load("--profile=embedded", "--backend=memory")
    assert other.plugin_options["backend"] == {}
    assert other.warnings == []


def test_profile_choices_match_profiles() -> None:
    """The setting accepts exactly the existing profiles."""
    assert set(all_settings()["profile"].choices) == {"", *PROFILES}


def test_debug_flag_sets_the_log_level() -> None:
    """--debug implies log-level=debug unless a level is given."""
    assert load("--debug").config.log_level == "debug"
    assert load("--debug", "--log-level=error").config.log_level == "error"


def test_default_rotation_matches_etcd() -> None:
    """The default for log-rotation-config-json is a JSON object with etcd's keys."""
    keys = json.loads(all_settings()["log-rotation-config-json"].default)
    assert set(keys) == {"maxsize", "maxage", "maxbackups", "localtime", "compress"}


def test_wildcard_advertised_address() -> None:
    """An explicit wildcard address, common in containers, only causes a warning."""
    flags = ["--listen-client-urls=http://0.0.0.0:1"]
    flags.append("--advertise-client-urls=http://0.0.0.0:1")
    (warning,) = load(*flags).warnings
    assert "is not routable" in warning
