"""Log formats, outputs and rotation."""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile

import pytest

from revstore.common import logs
from revstore.errors import ConfigError
from revstore_member.server.server import explicit_settings
from tests.support.config import load

log = logs.get("revstore_test.logs")


@contextmanager
def capture(level: str, log_format: str) -> Iterator[list[str]]:
    """Log to a file; the yielded list holds its lines once the block exits."""
    lines: list[str] = []
    with NamedTemporaryFile("r", encoding="utf-8") as file:
        with logs.setup(level, log_format, [file.name]):
            yield lines
        lines += file.read().splitlines()


def test_json_format_matches_etcd() -> None:
    """The keys level, ts, logger, caller and msg come first, then the fields."""
    with capture("debug", "json") as lines:
        log.info("applied", revision=5, took=0.25, key=b"\x00", path=Path("/a"))
    line = json.loads(lines[0])
    assert list(line)[:5] == ["level", "ts", "logger", "caller", "msg"]
    assert line["level"] == "info"
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z", line["ts"])
    assert re.fullmatch(r"cli/test_logs\.py:\d+", line["caller"])
    assert (line["revision"], line["took"], line["path"]) == (5, 0.25, "/a")


def test_level_names_match_etcd() -> None:
    """Levels are named "warn" and "fatal" instead of "WARNING" and "CRITICAL"."""
    with capture("debug", "json") as lines:
        log.debug("m")
        log.warn("m")
        log.error("m")
        log.fatal("m")
    levels = [json.loads(line)["level"] for line in lines]
    assert levels == ["debug", "warn", "error", "fatal"]


def test_lower_levels_are_not_logged() -> None:
    """Messages below the configured level are dropped."""
    with capture("warn", "json") as lines:
        log.info("quiet")
        log.warn("loud")
        assert not log.enabled(logging.INFO)
    assert len(lines) == 1


def test_exceptions_have_a_stack_trace() -> None:
    """The log line includes the current exception's traceback."""
    with capture("info", "json") as lines:
        try:
            raise ValueError("inner")
        except ValueError:
            log.exception("failed")
    assert "ValueError: inner" in json.loads(lines[0])["stacktrace"]


def test_console_format() -> None:
    """Console lines are tab-separated, with the fields as JSON."""
    with capture("info", "console") as lines:
        log.info("hello", key="v")
    parts = lines[0].split("\t")
    assert parts[1:3] == ["info", "revstore.test"]
    assert parts[4:] == ["hello", '{"key":"v"}']


def test_unusual_fields_are_logged() -> None:
    """Reserved field names and values that JSON cannot encode do not raise."""
    with capture("info", "json") as lines:
        log.info("odd", msg="mine", big=2**100, broken="\ud800", mapping={(1, 2): 3})
        logging.getLogger("other").info("from %s", "elsewhere")
    first, second = [json.loads(line) for line in lines]
    assert first["msg_"] in ("mine", "'mine'")
    assert second["msg"] == "from elsewhere"


def test_outputs(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Each output gets each line once, and "default" means stderr."""
    path = tmp_path / "log"
    with logs.setup("info", "console", ["default", "stderr", "stdout", str(path)]):
        log.info("x")
    captured = capsys.readouterr()
    assert captured.err == captured.out == path.read_text(encoding="utf-8")


def test_close_restores_the_handlers(tmp_path: Path) -> None:
    """``close`` restores the previous handlers and log level."""
    root = logging.getLogger()
    before = list(root.handlers), root.level
    logs.setup("info", "json", [str(tmp_path / "log")]).close()
    assert (list(root.handlers), root.level) == before


def test_no_output_means_stderr(capsys: pytest.CaptureFixture[str]) -> None:
    """An empty list of outputs is the default one."""
    with logs.setup("info", "json", []):
        log.info("x")
    assert json.loads(capsys.readouterr().err)["msg"] == "x"


@pytest.mark.parametrize(
    ("level", "log_format", "outputs", "message"),
    [
        ("loud", "json", ["stderr"], "log-level: 'loud' is not one of debug"),
        ("info", "xml", ["stderr"], "neither json nor console"),
        ("info", "json", ["/no/such/dir/x"], "/no/such/dir/x cannot be opened"),
    ],
)
def test_invalid_settings_are_rejected(
    level: str, log_format: str, outputs: list[str], message: str
) -> None:
    """Each error names the setting."""
    with pytest.raises(ConfigError, match=message):
        logs.setup(level, log_format, outputs)


def test_passwords_are_not_logged() -> None:
    """The logged configuration includes all settings except passwords."""
    flags = ["--name=a", "--discovery-user=u:secret", "--discovery-password=secret"]
    logged = explicit_settings(load(*flags))
    assert logged["name"] == "a"
    assert "secret" not in str(logged)
