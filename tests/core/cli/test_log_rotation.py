"""Rotation of a log file, with etcd's settings."""

from __future__ import annotations

import gzip
import json
import re
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from revstore.common import log_rotation, logs
from revstore.common.log_rotation import RotatingFile, Rotation, parse_rotation
from revstore.errors import ConfigError
from tests.support.process import wait_for

LINES = [b"%039d\n" % number for number in range(9)]


@pytest.fixture(autouse=True)
def two_lines_per_file(monkeypatch):
    monkeypatch.setattr(log_rotation, "MIB", 100)


def write_lines(path, **settings):
    with closing(RotatingFile(f"{path}", Rotation(maxsize=1, **settings))) as file:
        for line in LINES:
            file.write(line)
        file.clean()


def rotated_name(days_ago):
    stamp = datetime.now(UTC) - timedelta(days=days_ago)
    return f"a-{stamp:%Y-%m-%dT%H-%M-%S}.000.log"


@pytest.mark.parametrize("compress", [False, True])
@pytest.mark.parametrize("name", ["a.log", "a", "a.b[1].log"])
def test_no_line_is_lost(tmp_path, name, compress):
    """Files are named by time, are private, and together hold each line in order."""
    path = tmp_path / "new" / name
    write_lines(path, compress=compress)
    rotated = sorted(set(path.parent.iterdir()) - {path})
    suffix = re.escape(path.suffix + ".gz" * compress)
    pattern = (
        rf"{re.escape(path.stem)}-\d{{4}}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{{3}}{suffix}"
    )
    assert [bool(re.fullmatch(pattern, each.name)) for each in rotated] == [True] * 4
    unpack = gzip.decompress if compress else bytes
    parts = [unpack(each.read_bytes()) for each in rotated]
    assert b"".join(parts) + path.read_bytes() == b"".join(LINES)
    assert {each.stat().st_mode & 0o777 for each in [path, *rotated]} == {0o600}


def test_maxbackups_keeps_the_newest(tmp_path):
    """Older files are deleted, but none that belongs to another log."""
    others = ["a-1.log", f"a{rotated_name(9)}", rotated_name(9).removesuffix(".log")]
    for name in [*others, f"{rotated_name(9)}.gz"]:
        (tmp_path / name).touch()
    write_lines(tmp_path / "a.log", maxbackups=1)
    kept = [path for path in sorted(tmp_path.iterdir()) if path.name not in others]
    assert [path.read_bytes() for path in kept] == [LINES[6] + LINES[7], LINES[8]]
    assert all((tmp_path / name).exists() for name in others)


def test_names_rise_while_the_clock_stands_still(tmp_path, monkeypatch):
    """The name of a deleted file is not used again, for what would then seem oldest."""
    monkeypatch.setattr(RotatingFile, "_now", lambda _: datetime(2027, 1, 1))
    rotation = Rotation(maxsize=1, maxbackups=1)
    with closing(RotatingFile(f"{tmp_path}/a", rotation)) as file:
        for line in LINES:
            file.write(line)
            file.clean()
    assert [path.read_bytes() for path in tmp_path.glob("a-*")] == [LINES[6] + LINES[7]]


def test_start_finishes_the_cleaning(tmp_path):
    """A start deletes expired files, and repeats a compression that was cut short."""
    expired, recent = tmp_path / rotated_name(3), tmp_path / rotated_name(1)
    packed = tmp_path / f"{recent.name}.gz"
    for path in (expired, recent, packed):
        path.write_bytes(b"text")
    rotation = Rotation(maxage=2, compress=True)
    with closing(RotatingFile(f"{tmp_path / 'a.log'}", rotation)):
        wait_for(lambda: not expired.exists() and not recent.exists(), "the cleaning")
    assert gzip.decompress(packed.read_bytes()) == b"text"


@pytest.mark.parametrize(("localtime", "hours"), [(False, 0), (True, 9)])
def test_localtime(tmp_path, localtime, hours):
    """Names have the time in UTC, unless the local time is asked for."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "JST-9")
        time.tzset()
        write_lines(tmp_path / "a.log", localtime=localtime)
    time.tzset()
    name = max(tmp_path.glob("a-*")).name
    named = datetime.strptime(f"{name}Z", "a-%Y-%m-%dT%H-%M-%S.%f.log%z")
    assert round((named - datetime.now(UTC)) / timedelta(hours=1)) == hours


def test_file_beside_a_stream(tmp_path, capsys):
    """One file is rotated, whatever streams are listed with it."""
    with logs.setup("info", "json", ["stderr", f"{tmp_path}/a"], Rotation(maxsize=1)):
        logs.get("revstore").info("first")
        logs.get("revstore").info("second")
    assert json.loads((tmp_path / "a").read_text())["msg"] == "second"
    assert len(capsys.readouterr().err.splitlines()) == 2


@pytest.mark.parametrize("outputs", [["stderr"], ["a", "b"]])
def test_rotation_requires_one_file(outputs):
    """Streams cannot be rotated, and neither can two files."""
    with pytest.raises(ConfigError, match="exactly one file"):
        logs.setup("info", "json", outputs, Rotation())


def test_settings_are_read_as_in_etcd():
    """Case does not matter, and null values and unknown keys are skipped."""
    text = '{"MaxSize": 0, "MAXAGE": 3, "compress": null, "filename": "x"}'
    assert parse_rotation(text) == Rotation(maxsize=0, maxage=3)


@pytest.mark.parametrize("text", ["", "[]", '{"maxsize":"x"}', '{"maxage":-1}'])
def test_invalid_settings_are_rejected(text):
    """The error names the setting."""
    with pytest.raises(ConfigError, match="log-rotation-config-json"):
        parse_rotation(text)


@pytest.mark.parametrize("change", ["rename", "replace", "delete", "delete folder"])
def test_follows_the_path(tmp_path, change):
    """After logrotate or a person has taken the file away, lines go to a new one."""
    path = tmp_path / "logs" / "a.log"
    with closing(RotatingFile(f"{path}", Rotation())) as file:
        file.write(LINES[0])
        if change.startswith("delete"):
            path.unlink()
        else:
            path.rename(tmp_path / "a.log.1")
        if change == "replace":
            path.touch(0o600)
        if change == "delete folder":
            path.parent.rmdir()
        file.write(LINES[1])
    assert path.read_bytes() == LINES[1]
    assert path.stat().st_mode & 0o777 == 0o600
