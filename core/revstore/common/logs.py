"""Structured logs in etcd's format, on top of the standard library.

Use ``LOG = logs.get(__name__)``, then ``LOG.info("message", key=value)``. Keep the
message constant and put variable data in fields. Logging never raises, a stuck output
does not block it (``log_sink``), and messages at a disabled level are never formatted.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Sequence
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from revstore.common.log_sink import FileOutput, LogSink, Output, StreamOutput
from revstore.errors import ConfigError
from revstore.redaction import has_secrets, redact, redact_all

if TYPE_CHECKING:
    from revstore.common.log_rotation import Rotation

LEVELS: dict[str, int] = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "panic": 45,
    "fatal": logging.CRITICAL,
}
TIME_FORMAT = "%Y-%m-%dT%H:%M:%S.%fZ"
"""As in etcd 3.6; for times in UTC."""
BURST_LINES = 100
LINES_PER_S = 10
_NAMES = {number: name for name, number in LEVELS.items()}
JOURNAL = "systemd/journal"
STDERR_NAMES = ("default", "stderr")
_STREAMS = (*STDERR_NAMES, "stdout", JOURNAL)
_LOGGER_PER_PART = (
    "revstore_commands",
    "revstore_features",
    "revstore_library",
    "revstore_member",
)
"""In these packages, each subpackage has a logger of its own name."""
_PART_LOGGERS = {"store": "library"}
"""The subpackages whose loggers have another name."""


class Log(msgspec.Struct, frozen=True):
    """A logger that accepts structured fields as keyword arguments."""

    _logger: logging.Logger

    def enabled(self, level: int) -> bool:
        return self._logger.isEnabledFor(level)

    def debug(self, message: str, **fields: Any) -> None:
        self._write(logging.DEBUG, message, fields)

    def info(self, message: str, **fields: Any) -> None:
        self._write(logging.INFO, message, fields)

    def warn(self, message: str, **fields: Any) -> None:
        self._write(logging.WARNING, message, fields)

    def error(self, message: str, **fields: Any) -> None:
        """Log an error. The field ``exc_info`` gives an exception's stack trace."""
        exc_info = fields.pop("exc_info", None)
        self._write(logging.ERROR, message, fields, exc_info)

    def exception(self, message: str, **fields: Any) -> None:
        """Log an error along with the exception being handled."""
        self._write(logging.ERROR, message, fields, exc_info=True)

    def fatal(self, message: str, **fields: Any) -> None:
        """Like ``error``, for a fatal one. Unlike in zap, this does not exit."""
        exc_info = fields.pop("exc_info", None)
        self._write(logging.CRITICAL, message, fields, exc_info)

    def _write(
        self,
        level: int,
        message: str,
        fields: dict[str, Any],
        exc_info: BaseException | bool | None = None,
    ) -> None:
        if self._logger.isEnabledFor(level):
            extra = {"fields": fields}
            self._logger.log(
                level, message, exc_info=exc_info, extra=extra, stacklevel=3
            )


def get(name: str) -> Log:
    """Return the logger for the module with this name."""
    return Log(logging.getLogger(logger_name(name)))


def logger_name(module: str) -> str:
    """Return ``revstore.lmdb`` for any module of ``revstore_lmdb``, and so on.

    A handler on ``revstore`` thus gets every line, and a filter survives a moved module.
    """
    package, _, rest = module.partition(".")
    if package == "revstore":
        return package
    if package in _LOGGER_PER_PART:
        part = rest.partition(".")[0]
        return f"revstore.{_PART_LOGGERS.get(part, part)}"
    return f"revstore.{package.removeprefix('revstore_')}"


class LineBudget:
    """A token bucket for a message that clients can cause at any rate."""

    __slots__ = ("_full_at",)

    def __init__(self) -> None:
        self._full_at = -inf

    def has_room(self, now: float) -> bool:
        """Return whether ``take`` would succeed."""
        return (self._full_at - now) * LINES_PER_S < BURST_LINES - 0.5

    def take(self, now: float) -> bool:
        """Use up one line, or return False if there is none left."""
        if not self.has_room(now):
            return False
        self._full_at = max(self._full_at, now) + 1 / LINES_PER_S
        return True


class JsonFormatter(logging.Formatter):
    """Formats each record as one line of JSON, with the keys in zap's order."""

    def format(self, record: logging.LogRecord) -> str:
        line = _standard_fields(record)
        for key, value in get_fields(record).items():
            line[f"{key}_" if key in line else key] = value
        if record.exc_info:
            line["stacktrace"] = self.formatException(record.exc_info)
        return _to_json(line)


class ConsoleFormatter(logging.Formatter):
    """Formats tab-separated text: time, level, logger, caller, message, fields."""

    def format(self, record: logging.LogRecord) -> str:
        line = _standard_fields(record)
        text = "\t".join([line.pop("ts"), *line.values()])
        if fields := get_fields(record):
            text += "\t" + _to_json(fields)
        if record.exc_info:
            text += "\n" + redact(self.formatException(record.exc_info))
        return text


def get_fields(record: logging.LogRecord) -> dict[str, Any]:
    """Return the structured fields that ``Log`` attached to a record, if any."""
    fields = getattr(record, "fields", None)
    return fields if isinstance(fields, dict) else {}


def _standard_fields(record: logging.LogRecord) -> dict[str, Any]:
    path, time = Path(record.pathname), datetime.fromtimestamp(record.created, UTC)
    return {
        "level": _NAMES.get(record.levelno) or record.levelname.lower(),
        "ts": time.strftime(TIME_FORMAT),
        "logger": record.name,
        "caller": f"{path.parent.name}/{path.name}:{record.lineno}",
        "msg": redact(record.getMessage()),
    }


def _to_json(value: dict[str, Any]) -> str:
    try:
        if has_secrets():
            value = redact_all(msgspec.to_builtins(value, enc_hook=str))
        return msgspec.json.encode(value, enc_hook=str).decode()
    except (TypeError, ValueError, RecursionError, UnicodeError):
        strings = {str(key): redact(ascii(item)) for key, item in value.items()}
        return msgspec.json.encode(strings).decode()


def setup(
    level: str = "info",
    log_format: str = "json",
    outputs: Sequence[str] = ("default",),
    rotation: Rotation | None = None,
) -> ExitStack:
    """Configure process-wide logging until the returned stack is closed.

    Raises:
        ConfigError: the level or format is unknown, a file cannot be opened, or
            rotation is enabled and there is not exactly one file.
    """
    if level not in LEVELS:
        raise ConfigError(f"log-level: {level!r} is not one of {', '.join(LEVELS)}")
    if log_format not in ("json", "console"):
        raise ConfigError(f"log-format: {log_format!r} is neither json nor console")
    if rotation is not None:
        _check_rotatable(outputs)
    formatter = JsonFormatter() if log_format == "json" else ConsoleFormatter()
    outputs = ["stderr" if o in STDERR_NAMES else o for o in outputs or ["default"]]
    root = logging.getLogger()
    with ExitStack() as undo:
        for handler in root.handlers[::-1]:
            root.removeHandler(handler)
            undo.callback(root.addHandler, handler)
        for output in dict.fromkeys(outputs):
            handler = undo.enter_context(closing(_sink(output, formatter, rotation)))
            root.addHandler(handler)
            undo.callback(root.removeHandler, handler)
        # Otherwise warnings go straight to stderr, where they can block.
        logging.captureWarnings(True)
        undo.callback(logging.captureWarnings, False)
        undo.callback(root.setLevel, root.level)
        root.setLevel(LEVELS[level])
        return undo.pop_all()


def dropped_lines() -> int:
    """Return how many lines were lost because an output was blocked or failing."""
    handlers = logging.getLogger().handlers
    return sum(handler.dropped for handler in handlers if isinstance(handler, LogSink))


def open_file(path: str, rotation: Rotation | None) -> Output:
    """Open a file for a ``LogSink``. Raises: OSError."""
    if rotation is None:
        return FileOutput(path)
    from revstore.common.log_rotation import RotatingFile

    return RotatingFile(path, rotation)


def _check_rotatable(outputs: Sequence[str]) -> None:
    """Raise ConfigError unless exactly one of the outputs is a file."""
    if sum(output not in _STREAMS for output in outputs) != 1:
        raise ConfigError(
            "enable-log-rotation requires exactly one file in log-outputs"
        )


def _sink(
    name: str, formatter: logging.Formatter, rotation: Rotation | None
) -> LogSink:
    output: Output
    if name == JOURNAL:
        from revstore.common.log_journal import JournalFormatter, JournalOutput

        output = JournalOutput(fallback=StreamOutput(sys.stderr))
        formatter = JournalFormatter(formatter)
    elif name in _STREAMS:
        output = StreamOutput(getattr(sys, name))
    else:
        try:
            output = open_file(name.removeprefix("file://"), rotation)
        except OSError as exc:
            reason = exc.strerror or str(exc)
            raise ConfigError(
                f"log-outputs: {name} cannot be opened: {reason}"
            ) from exc
    sink = LogSink(output)
    sink.setFormatter(formatter)
    return sink
