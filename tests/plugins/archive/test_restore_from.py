"""``--restore-from``: the state that a new store starts from, once."""

import itertools
import shutil

import pytest

import revstore
from revstore.errors import ConfigError, RevstoreError
from revstore_archive.keys import new_key
from revstore_archive.options import open_archive
from revstore_archive.times import format_time, now_us
from revstore_commands.offline.commands.restore_url import restore_if_empty
from revstore_member.replica.startup.manifest import has_data
from revstore_member.server.config.load import load_config
from revstore_member.server.config.parser import parse_flags
from revstore_member.server.initial_restore import Source
from revstore_member.server.member_settings import member_settings
from tests.plugins.archive import support
from tests.support.stores.archives import contents_of, files, open_store, run, spans

pytestmark = pytest.mark.slow

TWO_MEMBERS = "--initial-cluster=default=http://localhost:2380,b=http://127.0.0.1:1"


def write(path, url, value):
    """Return the keys and leases, which a restore keeps although it bumps the revision."""
    return support.write(path, url, value)[1:]


def start(path, *flags):
    """Do what a server does before it opens its directory; return the state, if any."""
    loaded = load_config(parse_flags([f"--data-dir={path}", *map(str, flags)]), {})
    restore_if_empty(member_settings(loaded), source=Source.of(loaded.config.flags()))
    if not has_data(path):
        return None
    with revstore.open(path) as store:
        return contents_of(store)


def test_source_applies_only_to_a_store_without_a_past(tmp_path, url):
    """The directory comes first, then the own archive, and only then the source."""
    from_source = write(tmp_path / "source", url, "source")
    from_archive = write(tmp_path / "own", f"file://{tmp_path}/filled", "archived")
    from_disk = write(tmp_path / "disk", None, "on disk")
    (tmp_path / "empty").mkdir()
    archives = [(None, False), *itertools.product(("empty", "filled"), (False, True))]
    for number, (has_disk, has_source, (archive, restores)) in enumerate(
        itertools.product((False, True), (False, True), archives)
    ):
        path = tmp_path / f"member{number}"
        if has_disk:
            shutil.copytree(tmp_path / "disk", path)
        flags = [f"--restore-from={url if has_source else f'{url}-deleted'}"]
        flags += [f"--archive=file://{tmp_path}/{archive}"] * bool(archive)
        flags += ["--restore-if-empty"] * restores
        if has_disk:
            assert start(path, *flags) == from_disk, flags
        elif archive == "filled" and restores:
            assert start(path, *flags) == from_archive, flags
        elif archive != "filled" and has_source:
            assert start(path, *flags) == from_source, flags
        else:
            reason = (
                "add --restore-if-empty" if archive == "filled" else "no archive at"
            )
            with pytest.raises(ConfigError, match=reason):
                start(path, *flags)
            assert not has_data(path)


def test_own_archive_that_is_not_mounted(tmp_path, url):
    """It may have newer data than the source."""
    write(tmp_path / "source", url, "source")
    with pytest.raises(ConfigError, match="its file system is mounted"):
        start(tmp_path / "new", f"--restore-from={url}", f"--archive={url}-own")


def test_options_choose_the_state_and_write_nothing(tmp_path, any_url, monkeypatch):
    """Each option has the effect that it has for ``revstore restore``."""
    pytest.importorskip("pyrage")
    (key := tmp_path / "key").write_text(new_key())
    states, times = [], []
    with open_store(tmp_path / "source", any_url, archive_key_file=key) as store:
        for value in "abc":
            store.put("key", value)
            states.append(contents_of(store))
            times.append(format_time(now_us()))
    bucket = type(open_archive(any_url, {}).bucket)
    for method in ("put", "delete"):
        monkeypatch.setattr(bucket, method, lambda *_, **__: pytest.fail("a write"))
    source = (f"--restore-from={any_url}", f"--restore-key-file={key}")
    for number, (option, state) in enumerate(
        [
            ("--restore-to-revision=2", states[0]),
            (f"--restore-to-time={times[1]}", states[1]),
            (f"--restore-timeline={spans(any_url)[0].timeline}", states[2]),
        ]
    ):
        assert start(tmp_path / f"new{number}", *source, option) == state
    start(tmp_path / "bumped", *source, "--restore-bump-revision=1000")
    with revstore.open(tmp_path / "bumped") as store:
        assert (store.revision, store.compact_revision) == (1004, 1004)
    for flags, hint in [
        (source[:1], "--archive-key-file is --restore-key-file"),
        ((*source, "--restore-timeline=other"), "does not name one timeline"),
        ((*source, "--restore-to-revision=99"), "not in the archive"),
        ((*source, "--restore-to-time=soon"), "to-time"),
    ]:
        with pytest.raises(ConfigError, match=hint):
            start(tmp_path / "failed", *flags)


def test_harmed_source_gives_its_data_or_an_error(tmp_path, url):
    """Whichever file is lost, emptied or cut, the store does not start without it."""
    state = write(tmp_path / "source", url, "source")
    with revstore.open(tmp_path / "source") as store:
        store.backup(snapshot := tmp_path / "snapshot.db")
    assert start(tmp_path / "intact", f"--restore-from={snapshot}") == state
    objects = [tmp_path / "archive" / name for name in files(tmp_path / "archive")]
    errors = []
    for source, path in [(snapshot, snapshot), *((url, each) for each in objects)]:
        data = path.read_bytes()
        for harmed in (None, b"", data[: len(data) // 2]):
            path.unlink() if harmed is None else path.write_bytes(harmed)
            try:
                assert start(tmp_path / "new", f"--restore-from={source}") == state
                shutil.rmtree(tmp_path / "new")
            except RevstoreError as exc:
                assert not has_data(tmp_path / "new")
                errors.append(str(exc))
        path.write_bytes(data)
    assert len(errors) > 3
    assert all("--restore-from failed" in error for error in errors)


@pytest.mark.parametrize("form", ["{}", "file://{}", "file:/{}/x", "ftp://host/{}"])
def test_location_without_a_backup(form, tmp_path):
    """An empty directory is neither an archive nor a snapshot."""
    with pytest.raises(RevstoreError, match="--restore-from failed"):
        start(tmp_path / "new", f"--restore-from={form.format(tmp_path)}")


def test_several_members_without_auto_membership(tmp_path):
    """Only a member that would create the cluster is refused."""
    flags = (f"--restore-from={tmp_path}/deleted.db", TWO_MEMBERS)
    with pytest.raises(ConfigError, match="needs --auto-membership"):
        start(tmp_path / "new", *flags)
    assert start(tmp_path / "new", *flags, "--initial-cluster-state=existing") is None
    (tmp_path / "repairing" / "damaged").mkdir(parents=True)
    assert start(tmp_path / "repairing", *flags) is None
    state = write(tmp_path / "old", None, "kept")
    assert start(tmp_path / "old", *flags) == state


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--restore-timeline=x", "needs restore-from"),
        ("--restore-bump-revision=1", "needs restore-from"),
        ("--restore-from=a.db --restore-to-revision=2", "is a path"),
        ("--restore-from=a.db --restore-key-file=key", "is a path"),
        (f"--restore-from=a.db --restore-bump-revision={2**63 - 1}", "at most"),
        ("--restore-from=a.db --consensus=postgres", "cannot fill the log"),
        (
            "--restore-from=file:///a --restore-to-revision=2 --restore-to-time=now",
            "mutually exclusive",
        ),
    ],
)
def test_flags_that_could_not_work(flags, message, capsys):
    """They are refused, not ignored."""
    assert message in run(capsys, "config", "show", *flags.split(), status=(1, 2))


def test_credentials_are_hidden(capsys):
    """The URL is a setting, and settings are shown and logged."""
    url = "s3://id:made-up-7x@bucket/a?endpoint=http://127.0.0.1:1&token=made-up-8x"
    for options in ([], ["--json"]):
        shown = run(capsys, "config", "show", f"--restore-from={url}", *options)
        assert "bucket/a" in shown
        assert "made-up" not in shown


def test_setting_is_never_ignored(tmp_path):
    """An etcd file disables most flags, and an embedded store restores nothing."""
    (tmp_path / "etcd.yaml").write_text("name: default\n")
    flags = [f"--config-file={tmp_path}/etcd.yaml", "--restore-from=a.db"]
    assert load_config(parse_flags(flags), {}).config.restore_from == "a.db"
    (tmp_path / "revstore.toml").write_text('[server]\nrestore-from = "a.db"\n')
    with pytest.raises(ConfigError, match="only a server restores"):
        revstore.open(tmp_path / "data", config=tmp_path / "revstore.toml")
