"""``open`` takes a log plugin, a profile and a configuration file."""

import json
import sys
from functools import partial

import msgspec
import pytest

import revstore
from revstore.errors import ConfigError, LimitError, PluginError, UsageError
from revstore.plugin import PluginManager
from revstore_library.embedded.settings import make_settings
from revstore_member.server.config.profiles import PROFILES

FILES = {
    "server.toml": "max-txn-ops = 2\nquota-backend-bytes = 2147483648\n",
    "etcd.yaml": "max-txn-ops: 2\nquota-backend-bytes: 2147483648\n",
}


def write(folder, text, name="server.toml"):
    (folder / name).write_text("[server]\n" * name.endswith(".toml") + text)
    return folder / name


def test_another_log_plugin(tmp_path):
    """The log gets none of the default log's options, and the directory remembers it."""
    plugins, segment = PluginManager({}), PluginManager({}).find("wal", "segment")
    plugins.register(
        msgspec.structs.replace(
            segment,
            name="other",
            options=revstore.hookspecs.NoOptions,
            flag_options={},
            factory=lambda *args: segment.factory(
                *args[:3], segment.options(segment_bytes=1 << 20)
            ),
        )
    )
    with revstore.open(tmp_path, wal="other", plugins=plugins) as store:
        store.put("a", "1")
    assert json.loads((tmp_path / "revstore.json").read_text())["wal"] == "other"
    with revstore.open(tmp_path, plugins=plugins) as store:
        assert store.get("a").value == b"1"
    with pytest.raises(PluginError, match="did you mean 'segment'"):
        revstore.open(tmp_path / "new", wal="segmant")


@pytest.mark.slow
@pytest.mark.parametrize("profile", PROFILES)
async def test_every_profile_opens(profile, tmp_path):
    """A profile selects its backend, and the store stays a single member."""
    async with revstore.aio.open(tmp_path, profile=profile) as store:
        await store.put("a", "1")
        settings = await store.run(lambda replica: replica.settings)
    assert settings.backend.name == PROFILES[profile].settings["backend"]
    assert settings.consensus.name == "solo"


@pytest.mark.parametrize("name", FILES)
def test_file_sets_limits(name, tmp_path, monkeypatch):
    """Both kinds of file apply, even a server's default; the environment does not."""
    monkeypatch.setenv("ETCD_MAX_TXN_OPS", "50")
    file = write(tmp_path, FILES[name], name)
    assert make_settings(tmp_path, config=file).quota_bytes == 1 << 31
    with revstore.open(":memory:", config=file) as store, pytest.raises(LimitError):
        store.put_many(dict.fromkeys("abc", "v"))


def test_a_file_changes_only_what_it_sets(tmp_path):
    """A server's defaults do not replace those of the embedded store."""
    file = write(tmp_path, "max-txn-ops = 2")
    assert make_settings(tmp_path, config=file) == make_settings(
        tmp_path, max_txn_ops=2
    )


def test_precedence(tmp_path):
    """Arguments beat the file, which beats the profile; options merge one by one."""
    text = 'backend = "memory"\nmax-txn-ops = 2\nprofile = "large-data"\n'
    file = write(tmp_path, text)
    settings = make_settings(tmp_path, config=file, wal_options={"segment_bytes": 9})
    assert (settings.backend.name, settings.max_txn_ops) == ("memory", 2)
    assert settings.wal.options == {"segment_bytes": 9, "tail_bytes_max": 64 << 20}
    settings = make_settings(tmp_path, config=file, backend="lmdb", max_txn_ops=3)
    assert (settings.backend.name, settings.max_txn_ops) == ("lmdb", 3)


def test_directory_beats_profile_but_not_file(tmp_path):
    """A profile never makes existing data unreadable; an explicit conflict is an error."""
    directory = tmp_path / "data"
    revstore.open(directory, backend="memory").close()
    assert make_settings(directory, profile="large-data").backend.name == "memory"
    with pytest.raises(ConfigError, match="memory"):
        revstore.open(directory, config=write(tmp_path, 'backend = "lmdb"'))


@pytest.mark.parametrize(
    ("arguments", "warning"),
    [
        ({"profile": "large-data"}, "keeps 'memory'"),
        ({"profile": "large-data", "backend": "memory"}, ""),
        ({"profile": "large-data", "convert_backend": True}, ""),
        ({"auto_compaction_mode": "revision"}, "has no effect"),
        ({"auto_compaction_mode": "revision", "auto_compaction_retention": 5}, ""),
    ],
)
def test_an_argument_without_effect_is_reported(arguments, warning, tmp_path, caplog):
    """A server reports the same."""
    revstore.open(tmp_path, backend="memory").close()
    make_settings(tmp_path, **arguments)
    assert warning in caplog.text
    assert bool(caplog.text) == bool(warning)


def test_a_written_default_counts(tmp_path):
    """An embedded store logs no slow requests unless it is told to."""
    text = (
        'warning-apply-duration = "100ms"\nwarning-unary-request-duration = "300ms"\n'
    )
    settings = make_settings(tmp_path, config=write(tmp_path, text))
    assert (settings.slow_apply_s, settings.slow_request_s) == (0.1, 0.3)


def test_directories_from_the_file(tmp_path):
    """The file's directories are used without a path, and never by a temporary store."""
    text = f'data-dir = "{tmp_path}/data"\nwal-dir = "{tmp_path}/log"\n'
    file = write(tmp_path, text)
    revstore.open(":memory:", config=file).close()
    assert list(tmp_path.iterdir()) == [file]
    revstore.open(config=file).close()
    assert (tmp_path / "data" / "revstore.json").exists()
    assert list((tmp_path / "log").glob("*.wal"))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"profile": "large-dta"}, "large-data"),
        ({"profile": 3}, "profile"),
        ({"config": "absent.toml"}, "absent.toml"),
        ({"config": "server.toml"}, "max-txn-ops"),
        ({"config": "cluster.toml"}, "single member"),
        ({"config": "audited.toml"}, "only a server writes one"),
        ({"path": None, "profile": "embedded"}, "needs a path"),
        ({"auto_compaction_mode": "revisions"}, "'periodic' or 'revision'"),
        ({"initial_cluster_state": "old"}, "'new' or 'existing'"),
    ],
)
def test_mistakes_create_nothing(arguments, message, tmp_path, monkeypatch):
    """The error names the cause, and no directory is left behind."""
    monkeypatch.chdir(tmp_path)
    write(tmp_path, "max-txn-op = 2")
    cluster = 'initial-cluster = "default=http://localhost:2380,b=http://localhost:2"'
    write(tmp_path, cluster, "cluster.toml")
    write(tmp_path, 'audit-log = "audit.log"', "audited.toml")
    with pytest.raises((ConfigError, UsageError), match=message):
        revstore.open(**{"path": "data", **arguments})
    assert not (tmp_path / "data").exists()


def test_a_directory_name_that_is_not_utf_8_is_no_bug(tmp_path):
    """LMDB's binding cannot open it."""
    if sys.platform != "linux":
        pytest.skip("other systems reject the name themselves")
    with pytest.raises(ConfigError, match="in UTF-8; rename the directory"):
        revstore.open(tmp_path / "caf\udce9")
    assert not any(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("given", "mode", "expected"),
    [
        ("1h", None, 3600),
        ("500ms", "periodic", 0.5),
        (60, None, 60),
        (0, None, 0),
        (1, "revision", 1),
        (1, None, 'write "1h" or "1s"'),
        (59.5, "periodic", 'write "59.5h" or "59.5s"'),
        ("1", None, "with a unit"),
        ("1h", "revision", "number of revisions"),
        ("-1h", None, "invalid"),
        (float("nan"), None, "invalid"),
        (True, None, "invalid"),
        (None, None, "invalid"),
    ],
)
def test_the_retention_has_a_clear_unit(tmp_path, given, mode, expected):
    """The mode may be an argument, or come from the file."""
    line = f'auto-compaction-mode = "{mode}"'
    sources = [{"auto_compaction_mode": mode}, {"config": write(tmp_path, line)}]
    for source in sources if mode else [{}]:
        make = partial(
            make_settings, tmp_path, auto_compaction_retention=given, **source
        )
        if isinstance(expected, str):
            with pytest.raises(UsageError, match=expected):
                make()
        else:
            assert make().auto_compaction_retention == expected
