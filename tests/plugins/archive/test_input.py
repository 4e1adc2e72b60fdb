"""Times, URLs and flags as people write them."""

import re
from datetime import UTC, datetime

import pytest

import revstore
from revstore.common.url_secrets import split_url
from revstore.errors import ConfigError, RevstoreError
from revstore.redaction import redact
from revstore_archive.times import format_time, now_us, parse_time
from revstore_commands.offline.commands.restore_url import restore_if_empty
from revstore_member.server.config.load import load_config
from revstore_member.server.config.parser import parse_flags
from revstore_member.server.member_settings import member_settings
from tests.plugins.archive.support import SECRET_KEY, s3_url
from tests.support.stores.archives import run

MOMENT_US = int(datetime(2026, 12, 24, 9, 30, tzinfo=UTC).timestamp()) * 10**6


@pytest.fixture(autouse=True)
def _forget_secrets(monkeypatch):
    monkeypatch.setattr("revstore.redaction._secrets", set())


def test_spellings_of_one_time():
    """Every common way to write a time with a zone gives the same moment."""
    for text in [
        "2026-12-24 09:30Z",
        " 2026-12-24t09:30:00z\r",
        "2026-12-24  9:30 UTC",
        "2026/12/24 9:30 am GMT",
        "2026-12-24 9:30 PM +12",
        "2026-12-24T10:30:00.000000000+01:00",
        "2026-12-24\u00a004:30 \u22120500",
        "2026-12-24 15:00 UTC+5:30",
        "2026-12-24 10:30:00,0 +0100 CET",
        "2026-12-24 10:30 Europe/Berlin",
        "\u201c2026-12-24 09:30Z\u201d",
        "20261224T093000Z",
        "Thu, 24 Dec 2026 09:30:00 GMT",
        "Thu Dec 24 09:30:00 UTC 2026",
        "Thu Dec 24 09:30:00 AM UTC 2026",
        "Thu Dec 24 10:30:00 2026 +0100",
        "December 24, 2026 09:30 UTC",
        f"@{MOMENT_US // 10**6}",
    ]:
        assert parse_time(text) == MOMENT_US, text
    assert parse_time(format_time(MOMENT_US + 1)) == MOMENT_US + 1
    before, parsed, after = now_us(), parse_time("10 Minutes ago"), now_us()
    assert before <= parsed + 600 * 10**6 <= after


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("2026-12-24 09:30", "no time zone, so it is ambiguous; add Z"),
        ("2026-12-24T09:30:00.5", "no time zone"),
        ("Thu Dec 24 09:30:00 2026", "no time zone"),
        (datetime(2026, 12, 24), "no time zone"),
        ("2026-12-24", "no time of day"),
        ("2026-12-24 09:30 CST", "unknown or ambiguous"),
        ("2026-12-24 09:30 +25:00", "unknown or ambiguous"),
        ("2026-12-24 09:30 ../../etc/passwd", "unknown or ambiguous"),
        ("2026-12-24 09:30 -2 days", "unknown or ambiguous"),
        ("2026-12-24 09:30 +10 mins", "unknown or ambiguous"),
        ("2026-12-24 13:30 am Z", "correct the hour"),
        ("24 marraskuuta 2026 09:30Z", "not a date and time"),
        ("24 marras 2026 09:30Z", "not a month in English"),
        ("2026-10-25 02:30 Europe/Berlin", "the clocks change"),
        ("2026-02-30 09:30Z", "not a valid time"),
        ("03/04/2026 09:30Z", "not a date and time"),
        ("yesterday", "not a date and time"),
    ],
)
def test_unclear_times_are_refused(value, message):
    """A time that could mean several moments, or none, gets an explanation."""
    with pytest.raises(ValueError, match=message):
        parse_time(value)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"archive": "/backups"}, "is not a URL"),
        ({"archive": "file://backups"}, "an absolute path"),
        ({"archive": "s3://"}, "cannot use"),
        ({"archive": "http://127.0.0.1:1/bucket"}, r"add \?endpoint="),
        ({"archive_retention": 7}, "a number with a unit"),
        ({"archive_retention": "-1d"}, "negative"),
        ({"archive_interval": "0"}, "more than 0"),
        ({"archive_key_file": "/dev/null/key"}, "key"),
        ({"restore_if_empty": True}, "call revstore.restore"),
    ],
)
def test_bad_settings_create_nothing(options, message, url, tmp_path):
    """An invalid setting is reported before the store or the archive exists."""
    with pytest.raises(ConfigError, match=message):
        revstore.open(tmp_path / "data", **{"archive": url, **options})
    assert not list(tmp_path.iterdir())


def test_bad_restores(url, tmp_path, capsys):
    """Mistakes on the command line of a restore say what to do."""
    for arguments, message in [
        ([url], "there is no archive at"),
        ([url, "--to-revision=0"], "is not a revision"),
        ([url, "--to-revision=1", "--to-time=1m ago"], "not both"),
        ([url, "--to-time", "2026-12-24 09:30"], "ambiguous"),
        (["backup.db", "--to-revision=1"], "needs a URL"),
        ([tmp_path], "is not a backup: it is an empty directory"),
        (["ftp://host/path"], "or one of file://, s3://"),
    ]:
        target = f"--data-dir={tmp_path}/new"
        assert message in run(capsys, "restore", *arguments, target, status=(1, 2))
    assert not list(tmp_path.iterdir())


def test_secrets_in_urls_are_hidden(capsys):
    """Passwords and tokens are hidden, escaped or not; the location is not."""
    url = "xx://id:pass/w%2Bord@bucket/a?region=north&session_token=tok%2Fen123"
    parts = split_url(url)
    assert (parts.password, parts.public) == ("pass/w+ord", "xx://bucket/a")
    assert redact("pass/w+ord tok/en123 north") == "<redacted> <redacted> north"
    for command in (
        ["config", "show", "--archive=xx://id:first-secret@bucket"],
        ["restore", "xx://id:second-secret@bucket", "stray"],
        ["archive", "list", "xx://id:third-secret@bucket"],
    ):
        assert "-secret" not in run(capsys, *command, status=(1, 2))


@pytest.mark.slow
def test_s3_mistakes(minio_port, tmp_path):
    """A wrong bucket, key or setting is an error, never an empty archive."""
    right = s3_url(minio_port, "bucket/path")
    for url, message in [
        (s3_url(minio_port, "missing/path"), "NoSuchBucket"),
        (right.replace(SECRET_KEY, "wrong-secret"), "SignatureDoesNotMatch"),
        (f"{right}&regoin=north", "regoin"),
    ]:
        flags = [f"--archive={url}", "--restore-if-empty", f"--data-dir={tmp_path}/new"]
        with pytest.raises(RevstoreError, match=message) as error:
            restore_if_empty(member_settings(load_config(parse_flags(flags), {})))
        assert not re.search("wrong-secret|made/up", str(error.value))
    assert not list(tmp_path.iterdir())


def test_cluster_member_is_not_restored_at_startup(url, tmp_path):
    """The flag is refused in a cluster, where it would fork the history."""
    flags = [f"--archive={url}", "--restore-if-empty", f"--data-dir={tmp_path}/new"]
    flags += ["--initial-cluster=default=http://localhost:2380,b=http://127.0.0.1:1"]
    with pytest.raises(ConfigError, match="only a single member"):
        restore_if_empty(member_settings(load_config(parse_flags(flags), {})))


def mistyped_urls():
    """Yield URLs whose secret is "Hun/ter+2x", each with one slip."""
    for start in (
        "s3:/",
        "s3//",
        "s3:",
        "s3;//",
        "s3:///",
        "s3:\\\\",
        "",
        "'s3://",
        "xx://",
    ):
        yield f"{start}id:Hun/ter+2x@bucket/path"
        yield f"{start}bucket/path?secret_access_key=Hun/ter+2x"
    for rest in (
        "id:Hun/ter+2x/bucket",
        "id:Hun/ter+2x2bucket",
        "id;Hun/ter+2x@bucket",
        "Hun/ter+2x@bucket",
        "id:Hun//ter+2x@bucket",
        "id:Hun?ter+2x@bucket",
        "id:Hun@ter+2x@bucket",
        "bucket/path&secret_access_key=Hun/ter+2x",
        "bucket/path#secret_access_key=Hun/ter+2x",
        "bucket/path?secret_access_key:Hun/ter+2x",
        "bucket/path?region=north?secret_access_key=Hun/ter+2x",
    ):
        yield from (f"s3://{rest}", f"s3:/{rest}")


@pytest.mark.slow
def test_mistyped_url_hides_its_secret(tmp_path, capsys, monkeypatch):
    """No command and no exception shows a credential, wherever the typo is."""

    def refuse(url, **settings):
        raise ValueError(f"{url} {settings['config']}")

    # No client is created, so none can look for a default endpoint or credentials.
    pytest.importorskip("obstore")
    monkeypatch.setattr("revstore_archive.cloud.from_url", refuse)
    monkeypatch.chdir(tmp_path)
    for url in mistyped_urls():
        for command in (
            ["restore", url, "--data-dir=new"],
            ["--debug", "restore", url, "--data-dir=new", "--to-revision=1"],
            ["archive", "list", url],
            ["archive", "verify", "file:///a", url],
            None,
        ):
            monkeypatch.setattr("revstore.redaction._secrets", set())
            if command:
                text = run(capsys, *command, status=(1, 2))
            else:
                with pytest.raises(RevstoreError) as error:
                    revstore.restore(url, "new")
                text = str(error.value)
            assert not re.search(r"Hun|ter\+2x", text), (command, url)
    assert not list(tmp_path.iterdir())


def test_paths_are_not_secrets():
    """Ordinary paths and URLs stay readable in messages."""
    for text in ("/a/db:1@x", "me@host.db", "file:///a:b@c", "http://host:2379/v3"):
        split_url(text)
        assert redact(text) == text
