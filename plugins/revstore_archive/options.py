"""Parses the archive's flags, and opens the archive that they name.

``plugin.py`` declares the flags. A value is text if it comes from the command line, and
can be a ``timedelta``, ``datetime`` or path if a program passes it to
``revstore.open``.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from typing import Any, NamedTuple, TypeVar
from urllib.parse import unquote

from revstore.errors import ConfigError, PluginError, UsageError
from revstore.interfaces.plugin_tools import (
    SplitUrl,
    absolute_path,
    file_kind,
    install_hint,
    parse_boolean,
    parse_seconds,
    split_url,
)
from revstore_archive.buckets import Bucket, DirectoryBucket
from revstore_archive.cloud_settings import check_exact
from revstore_archive.keys import KeyFile
from revstore_archive.objects import Archive
from revstore_archive.retry import RetryingBucket
from revstore_archive.times import format_time, now_us, parse_time

T = TypeVar("T")
Values = Mapping[str, Any]

URL_FORMS = "file:///PATH, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH"
CHECK_INTERVAL_S = 600.0
UPLOADS_PER_CHECK = 120
"""By default, the leader's checks of the archive are at least this many upload
intervals apart, so that they remain a small share of the billed requests.
"""


class Options(NamedTuple):
    """The ``--archive-*`` flags of a member; ``plugin.SERVER_FLAGS`` describes them."""

    archive: Archive
    retention_s: float
    """0 keeps everything."""
    interval_s: float
    base_interval_s: float
    close_timeout_s: float
    check_interval_s: float
    allows_plaintext: bool


class Target(NamedTuple):
    """The moment to restore; by default, the newest."""

    revision: int | None = None
    time_us: int | None = None
    timeline: str = ""
    """The start or end of the ID of a timeline (one store's history), if given."""


def parse_options(values: Values) -> Options:
    """Raises: ConfigError, PluginError."""
    parse_switch(values, "restore-if-empty")  # Only to reject a bad value.
    retention_s = _parse(values, "archive-retention", _seconds, 0.0)
    interval_s = _parse(values, "archive-interval", _interval, 1.0)
    check_interval_s = max(CHECK_INTERVAL_S, UPLOADS_PER_CHECK * interval_s)
    if retention_s:
        # Old backups are deleted only after a check, so check often enough for that.
        check_interval_s = min(check_interval_s, retention_s / 4)
    return Options(
        open_archive(values["archive"], values),
        retention_s,
        interval_s,
        _parse(values, "archive-base-interval", _interval, 24 * 3600.0),
        _parse(values, "archive-close-timeout", _seconds, 5.0),
        _parse(values, "archive-check-interval", _interval, check_interval_s),
        parse_switch(values, "archive-allow-plaintext"),
    )


def parse_target(values: Values) -> Target:
    """Raises: ConfigError, UsageError."""
    revision = _parse(values, "to-revision", _revision, None)
    time_us = _parse(values, "to-time", _time, None)
    if revision is not None and time_us is not None:
        raise UsageError("use either --to-revision or --to-time, not both")
    return Target(revision, time_us, _parse(values, "timeline", str, "").strip())


def check_is_past(time_us: int, newest_us: int) -> None:
    """Raise ConfigError for a time that is in the future.

    A time up to ``newest_us``, the latest in the archive, is always accepted. The clock
    of the member that uploaded it may be ahead of ours.
    """
    if time_us > max(now := now_us(), newest_us):
        raise ConfigError(
            f"to-time: {format_time(time_us)} is in the future (it is now "
            f"{format_time(now)}); check its time zone, or omit it to restore the "
            "newest state"
        )


def parse_switch(values: Values, name: str) -> bool:
    """Return a boolean flag, which is off by default. Raises: ConfigError."""
    return _parse(values, name, lambda value: parse_boolean(str(value)), False)


def open_archive(
    url: object, values: Values, report: Callable[[str], None] | None = None
) -> Archive:
    """Return the archive at a URL, without any request to it.

    If ``report`` is given, failed requests are retried for minutes, and it is called
    with the reason for each wait (``RetryingBucket``).

    Raises:
        ConfigError: the URL or the key file is invalid.
        PluginError: an optional package is missing.
    """
    parts = split_url(url)
    if parts is None:
        shown = os.fspath(url) if isinstance(url, os.PathLike) else url
        exists = isinstance(shown, str) and os.path.exists(shown)
        found = f": it is {file_kind(absolute_path(str(shown)))}" if exists else ""
        raise ConfigError(f"archive: {shown!r} is not a URL{found}; write {URL_FORMS}")
    file = values.get("archive-key-file")
    bucket = _open_bucket(parts, f"{url}")
    bucket = RetryingBucket(bucket, report) if report else bucket
    return Archive(bucket, KeyFile(absolute_path(file)) if file else None)


def _open_bucket(url: SplitUrl, text: str) -> Bucket:
    if url.scheme == "file":
        path = re.sub("^localhost/", "/", unquote(url.location))
        if not path.startswith("/") or url.query or url.password:
            raise ConfigError(
                "archive: a file URL is an absolute path after 'file://', as in "
                "file:///var/backups/revstore; escape ? as %3F"
            )
        return DirectoryBucket(absolute_path(path))
    if url.scheme not in ("s3", "gs", "az") or not url.location.partition("/")[0]:
        is_http = "http" in url.scheme
        hint = "; for another S3 server, add ?endpoint=URL" if is_http else ""
        raise ConfigError(f"archive: cannot use {url.public}; write {URL_FORMS}{hint}")
    # An Azure URL may name its account, as in az://CONTAINER@ACCOUNT.HOST/PATH.
    account = r"(@[\w-]+\.[\w.-]+)?" if url.scheme == "az" else ""
    if not re.fullmatch(rf"[\w.-]+{account}", url.location.partition("/")[0]):
        raise ConfigError(
            f"archive: {url.public} does not start with a bucket's name; write "
            f"{url.scheme}://BUCKET/PATH, and any settings after a '?'"
        )
    check_exact(url, text)
    try:
        from revstore_archive.cloud import CloudBucket
    except ImportError as exc:
        text = f"{url.scheme}:// needs obstore; install it with"
        raise PluginError(f"{text}: {install_hint('archive')}") from exc
    return CloudBucket(url)


def _parse(values: Values, name: str, parse: Callable[[Any], T], default: T) -> T:
    value = values.get(name)
    try:
        return default if value is None else parse(value)
    except ValueError as exc:
        raise ConfigError(f"{name}: {exc}") from None


def _seconds(value: object) -> float:
    """Parse a duration. A bare number is refused: a retention of 7 may mean days."""
    if isinstance(value, timedelta):
        value = f"{value.total_seconds():f}s"
    seconds = parse_seconds(str(value))
    if seconds < 0:
        raise ValueError("must not be negative")
    return seconds


def _interval(value: object) -> float:
    if not (seconds := _seconds(value)):
        raise ValueError("must be more than 0")
    return seconds


def _revision(value: object) -> int:
    text = str(value).strip()
    if not text.isdecimal() or not int(text):
        raise ValueError(f"{value!r} is not a revision; write a whole number above 0")
    return int(text)


def _time(value: object) -> int:
    return parse_time(value if isinstance(value, datetime) else str(value))
