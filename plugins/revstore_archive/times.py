"""Parses the times that people give to ``--to-time``, and formats Unix microseconds.

People paste times from logs, mail and shells, so many forms are accepted. But a wrong
guess would restore the wrong data, so anything ambiguous is rejected with advice, above
all a time without a zone.
"""

from __future__ import annotations

import re
import time
import unicodedata
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from zoneinfo import ZoneInfo

from revstore.interfaces.plugin_tools import parse_duration

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MICROSECOND = timedelta(microseconds=1)
EXAMPLES = "'2026-12-24 09:30Z', '2026-12-24 10:30:15+01:00' or '10m ago'"

_MONTHS = (
    *("january", "february", "march", "april", "may", "june", "july", "august"),
    *("september", "october", "november", "december"),
)
_CLOCK = (
    r"(?P<hour>\d\d?)(?::(?P<minute>\d\d)(?::(?P<second>\d\d)"
    r"(?:[.,](?P<fraction>\d++))?)?)(?: ?(?P<half>[ap]m)\b)?"
)
_WEEKDAY = r"(?:[a-z]{3,9},? )?"
_MONTH = "(?P<month>[a-z]{3,9})"
_FORMS = (
    # ISO 8601 and its loose variants, then its compact form.
    rf"(?P<year>\d{{4}})[-/.](?P<month>\d\d?)[-/.](?P<day>\d\d?)(?:,? |[t_]){_CLOCK}"
    r" ?(?P<zone>.*)",
    r"(?P<year>\d{4})(?P<month>\d\d)(?P<day>\d\d)t(?P<hour>\d\d)(?P<minute>\d\d)"
    r"(?:(?P<second>\d\d)(?:\.(?P<fraction>\d++))?)? ?(?P<zone>.*)",
    # Mail and HTTP headers, then American dates, then the output of date(1) and git.
    rf"{_WEEKDAY}(?P<day>\d\d?) {_MONTH} (?P<year>\d{{4}}),? {_CLOCK} ?(?P<zone>.*)",
    rf"{_WEEKDAY}{_MONTH} (?P<day>\d\d?),? (?P<year>\d{{4}}),? {_CLOCK} ?(?P<zone>.*)",
    rf"{_WEEKDAY}{_MONTH} (?P<day>\d\d?) {_CLOCK} (?P<zone>\S+) (?P<year>\d{{4}})",
    rf"{_WEEKDAY}{_MONTH} (?P<day>\d\d?) {_CLOCK} (?P<year>\d{{4}}) ?(?P<zone>.*)",
)
# Matches lower-case text: "+1", "utc-05:30", mail's "+0100 (cet)", Go's "+0100 cet".
# A name without parentheses is accepted only after an offset with minutes. Otherwise,
# "-2 days" would be read as the offset -02:00.
_OFFSET = r"(?:utc|gmt)? ?([+-])(\d\d?)(?::?([0-5]\d))?(?:(?<=[\d:]{4}) [a-z]{3,5}| \([a-z]{3,5}\))?"


def now_us() -> int:
    return time.time_ns() // 1000


def format_time(time_us: int) -> str:
    """Return text that ``parse_time`` reads back exactly."""
    return f"{EPOCH + time_us * MICROSECOND:%Y-%m-%dT%H:%M:%S.%f}Z"


def parse_time(value: str | datetime) -> int:
    """Return Unix microseconds. Raises: ValueError."""
    if isinstance(value, datetime):
        if value.utcoffset() is None:
            raise ValueError(
                f"{value} has no time zone, so it is ambiguous; set tzinfo"
            )
        return (value - EPOCH) // MICROSECOND
    # Pasted text may have typographic spaces, minus signs and quotes.
    text = unicodedata.normalize("NFKC", value).replace("\u2212", "-")
    text = " ".join(text.split()).strip("\"'\u2018\u2019\u201c\u201d")
    if text.lower() == "now":
        return now_us()
    if match := re.fullmatch(r"(?i)([^-].*) ago|-(\d.*)", text):
        return now_us() - parse_duration(match[1] or match[2]) // 1000
    # Unix seconds.
    if re.fullmatch(r"@?\d{10}(\.\d+)?", text):
        return int(Decimal(text.lstrip("@")) * 1_000_000)
    for form in _FORMS:
        if match := re.fullmatch(form, text, re.IGNORECASE):
            return parse_time(_to_datetime(value, match.groupdict("")))
    if re.fullmatch(r"\d{4}-\d\d-\d\d", text):
        raise ValueError(
            f"{value!r} has no time of day and no time zone, so it is ambiguous; "
            f"write, for example, '{text} 00:00Z'"
        )
    raise ValueError(f"{value!r} is not a date and time with a zone; write {EXAMPLES}")


def _to_datetime(text: str, fields: dict[str, str]) -> datetime:
    hour, half = int(fields["hour"]), fields.get("half", "").lower()
    if half == "am" and hour > 12:
        raise ValueError(f"{text!r} is ambiguous; correct the hour, or remove 'am'")
    if half and hour <= 12:
        hour = hour % 12 + 12 * (half == "pm")
    zone = _zone(text, fields["zone"])
    try:
        moment = datetime(
            int(fields["year"]),
            _month(fields["month"]),
            int(fields["day"]),
            hour,
            int(fields["minute"]),
            int(fields["second"] or 0),
            int(fields["fraction"][:6].ljust(6, "0")),
            zone,
        )
    except ValueError as exc:
        raise ValueError(f"{text!r} is not a valid time: {exc}") from None
    # ``fold`` picks the second occurrence of a local time. It changes the offset only
    # in the hour that daylight saving time repeats or skips.
    if moment.utcoffset() != moment.replace(fold=1).utcoffset():
        raise ValueError(
            f"{text!r} is ambiguous, because the clocks change then; write an offset "
            "such as +01:00 instead of the zone's name"
        )
    return moment


def _month(word: str) -> int:
    if word.isdigit():
        return int(word)
    for number, name in enumerate(_MONTHS, start=1):
        if name.startswith(word.lower()):
            return number
    raise ValueError(f"{word!r} is not a month in English")


def _zone(text: str, name: str) -> tzinfo:
    """Return the zone ``name``. ``text`` is the whole input, for error messages."""
    if not name:
        local = f"{datetime.now().astimezone():%z}"
        raise ValueError(
            f"{text!r} has no time zone, so it is ambiguous; add Z for UTC, an offset "
            f"(this machine's is now {local}), or a name such as Europe/Berlin"
        )
    if name.lower() in ("z", "utc", "gmt"):
        return UTC
    if (match := re.fullmatch(_OFFSET, name.lower())) and int(match[2]) < 24:
        offset = timedelta(hours=int(match[2]), minutes=int(match[3] or 0))
        return timezone(-offset if match[1] == "-" else offset)
    try:
        if "/" in name:  # Abbreviations such as CST and IST name several zones.
            return ZoneInfo(name.strip("[]"))
    except (LookupError, ValueError, OSError):
        pass
    raise ValueError(
        f"the time zone {name!r} is unknown or ambiguous; write Z for UTC, an offset "
        "such as +01:00, or a name such as Europe/Berlin"
    )
