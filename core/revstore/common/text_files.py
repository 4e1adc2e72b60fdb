"""Reads text files that users write, however their editor or shell saved them."""

from __future__ import annotations

import codecs
import os
import re
import unicodedata
from pathlib import Path
from typing import Any

from revstore.common.file_kinds import TEXT_KIND, UNKNOWN_KIND, content_kind, file_kind
from revstore.common.terminal import escape
from revstore.errors import ConfigError

_BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF32_LE, "UTF-32-LE"),  # Before UTF-16, whose mark it starts with.
    (codecs.BOM_UTF32_BE, "UTF-32-BE"),
    (codecs.BOM_UTF16_LE, "UTF-16-LE"),
    (codecs.BOM_UTF16_BE, "UTF-16-BE"),
)
_LOOKALIKE = re.compile("[\u00a0\u2000-\u200d\u2018-\u201f\u202f\u2060\u3000\ufeff]")
"""Spaces and quotes that word processors and web pages put in place of ASCII's."""
_LINE_BREAK = re.compile(r"\r*\n|\r")
_UNDECODABLE = re.compile("[\udc80-\udcff]")
_COMMENT = re.compile(r"""^[ \t]*#.*|[ \t]#[^"'\n]*$""", re.MULTILINE)
"""A comment that cannot be part of a one-line quoted string."""


def read_text(
    path: str | os.PathLike[str], *, comments: bool = False, keep_newlines: bool = False
) -> str:
    """Return a file's text; see ``decode_text``. Raises: ConfigError."""
    source = escape(str(path))
    try:
        data = Path(path).read_bytes()
    except (OSError, ValueError) as exc:
        reason = getattr(exc, "strerror", None) or exc
        reason = f"it is {file_kind(Path(path))}" if os.path.isdir(path) else reason
        raise ConfigError(f"{source} cannot be read: {reason}") from exc
    is_binary = re.search("[\0\ufffd]", data.decode(detect_encoding(data), "replace"))
    if is_binary and (kind := content_kind(data)) not in (TEXT_KIND, UNKNOWN_KIND):
        raise ConfigError(f"{source} is the wrong kind of file: it is {kind}")
    return decode_text(data, source, comments=comments, keep_newlines=keep_newlines)


def decode_text(
    data: bytes, source: str, *, comments: bool = False, keep_newlines: bool = False
) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, and drop the byte order mark.

    Lines end in a line feed and DOS's end-of-file mark is dropped, unless
    ``keep_newlines`` is set. With ``comments``, a ``#`` comment may be in any encoding.

    Raises:
        ConfigError: the data has another encoding, which is never guessed. The message
            begins with ``source``.
    """
    encoding = detect_encoding(data)
    try:
        text = data.decode(encoding, "surrogateescape").lstrip("\ufeff")
    except UnicodeDecodeError as exc:
        raise _invalid_encoding(source, encoding, exc) from exc
    if not keep_newlines:
        text = _LINE_BREAK.sub("\n", text).removesuffix("\x1a")
    if comments:
        text = _COMMENT.sub(lambda match: _UNDECODABLE.sub("?", match[0]), text)
    _check_decoded(text, source, encoding)
    return text


def parse_toml(text: str, source: str) -> dict[str, Any]:
    """Parse TOML. Raises: ConfigError, which names the likely cause."""
    import tomllib

    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError) as exc:
        position = re.search(r"at line (\d+)", str(exc))
        line = text.split("\n")[int(position[1]) - 1 if position else -1]
        raise ConfigError(f"{source} is not valid TOML: {exc}{_cause(line)}") from exc


def lookalike_hint(text: str) -> str:
    """Return "; replace ..." if the text has a character that only looks like ASCII."""
    if match := _LOOKALIKE.search(text):
        name = unicodedata.name(match[0]).lower()
        return f"; replace the {name} (U+{ord(match[0]):04X}) with plain ASCII"
    return ""


def paste_hint(text: str) -> str:
    """Return advice if a file that does not parse has the marks of a pasted web page."""
    for number, line in enumerate(text.split("\n"), start=1):
        if line.startswith("```"):
            return f"; remove the Markdown fence on line {number}"
        if hint := lookalike_hint(line.partition("#")[0]):
            return f"{hint} on line {number}"
    return ""


def _check_decoded(text: str, source: str, encoding: str) -> None:
    if not text.isascii() and (bad := _UNDECODABLE.search(text)):
        line = 1 + text.count("\n", 0, bad.start())
        raise ConfigError(
            f"{source} is not {encoding}: line {line} has the byte "
            f"{ord(bad[0]) & 0xFF:#x}; save it as UTF-8"
        )


def _invalid_encoding(
    source: str, encoding: str, exc: UnicodeDecodeError
) -> ConfigError:
    return ConfigError(
        f"{source} is not valid {encoding} ({exc.reason}); save it as UTF-8"
    )


def detect_encoding(data: bytes) -> str:
    """Return the Unicode encoding that a text's first four bytes show."""
    for mark, encoding in _BYTE_ORDER_MARKS:
        if data.startswith(mark):
            return encoding
    # Without a mark, UTF-16 shows in the zero halves of its first ASCII characters.
    zeros = [byte == 0 for byte in data[:4]]
    if zeros == [False, True, False, True]:
        return "UTF-16-LE"
    return "UTF-16-BE" if zeros == [True, False, True, False] else "UTF-8"


def _cause(line: str) -> str:
    if hint := lookalike_hint(line):
        return hint
    if line.startswith("```"):
        return "; remove the Markdown fence"
    if re.search(r'"[^"]*\\', line):
        return "; put a value with backslashes in single quotes"
    if re.search(r"=\s*(?i:true|false)\b", line) and line != line.lower():
        return "; write true and false in lower case"
    if re.search(r"=\s*(?!true\b|false\b)[\d.]*\s?[A-Za-z/~]", line):
        return '; put text, sizes and durations in quotes, as in "8GiB"'
    return ""
