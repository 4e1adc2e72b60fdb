"""Reads text files that users write, however their editor or shell saved them."""

from __future__ import annotations

import os
import re
import unicodedata
from json import detect_encoding as detect_encoding  # Knows UTF-8, UTF-16 and UTF-32.
from pathlib import Path
from typing import Any

from revstore.common.file_kinds import TEXT_KIND, UNKNOWN_KIND, content_kind, file_kind
from revstore.common.terminal import escape
from revstore.errors import ConfigError

TEXT_BYTES_MAX = 4 << 20
TOML_CHARACTERS_MAX = 256 << 10
"""tomllib takes up to a kilobyte of memory for each name."""
TOML_DEPTH_MAX = 32

YAML_SUFFIXES = (".yaml", ".yml", ".json")
_YAML_START = re.compile(r"\s*(?:#.*\n\s*)*(?:---|\{|[\w\"'-]+:\s)")
_LOOKALIKE = re.compile("[\u00a0\u2000-\u200d\u2018-\u201f\u202f\u2060\u3000\ufeff]")
"""Spaces and quotes that word processors and web pages put in place of ASCII's."""
_LINE_BREAK = re.compile(r"\r\r?\n|\r")
"""A program on Windows that writes CR LF in text mode doubles the CR."""
_UNDECODABLE = re.compile("[\udc80-\udcff]")
_COMMENT = re.compile(r"""^[ \t]*#.*|[ \t]#[^"'\n]*(?P<quote>["'])?""", re.MULTILINE)
_KEY_PART = r"""[ \t]*+(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+"""
_DEEP_KEY = re.compile(rf"(?m)(?:^|[\[{{,])(?:{_KEY_PART}\.){{{TOML_DEPTH_MAX}}}")


def read_text(
    path: str | os.PathLike[str], *, comments: bool = False, keep_newlines: bool = False
) -> str:
    """Return the text of a file in UTF-8, UTF-16 or UTF-32, without byte order mark.

    Lines end in a line feed, and DOS's end-of-file mark is dropped, unless
    ``keep_newlines`` is set. With ``comments``, a ``#`` comment may be in any encoding.

    Raises:
        ConfigError: the file is unreadable, too large, or in another encoding.
    """
    source = escape(str(path))
    try:
        with open(path, "rb") as file:
            data = file.read(TEXT_BYTES_MAX + 1)
    except (OSError, ValueError) as exc:
        reason = getattr(exc, "strerror", None) or exc
        reason = f"it is {file_kind(Path(path))}" if os.path.isdir(path) else reason
        raise ConfigError(f"{source} cannot be read: {reason}") from exc
    is_binary = re.search("[\0\ufffd]", data.decode(detect_encoding(data), "replace"))
    if is_binary and (kind := content_kind(data)) not in (TEXT_KIND, UNKNOWN_KIND):
        raise ConfigError(f"{source} is the wrong kind of file: it is {kind}")
    if len(data) > TEXT_BYTES_MAX:
        raise ConfigError(
            f"{source} is too large: the limit is {TEXT_BYTES_MAX >> 20} MiB"
        )
    return _decode(data, source, comments, keep_newlines)


def is_yaml(path: Path, text: str) -> bool:
    """Tell YAML or JSON from TOML, by the file's extension or else its first line."""
    suffix = path.suffix.lower()
    return suffix in YAML_SUFFIXES or (
        suffix != ".toml" and bool(_YAML_START.match(text))
    )


def parse_toml(text: str, source: str) -> dict[str, Any]:
    """Parse TOML. Raises: ConfigError, which names the likely cause."""
    import tomllib

    if len(text) > TOML_CHARACTERS_MAX:
        raise ConfigError(
            f"{source} is too large: the limit is {TOML_CHARACTERS_MAX:,} characters"
        )
    too_deep = ConfigError(f"{source} is nested more than {TOML_DEPTH_MAX} levels deep")
    if _DEEP_KEY.search(text):  # tomllib needs quadratic memory for a dotted key.
        raise too_deep
    try:
        document = tomllib.loads(text)
    except RecursionError:
        raise too_deep from None
    except ValueError as exc:
        position = re.search(r"\(at line (\d+), column \d+\)\Z", str(exc))
        line = text.split("\n")[int(position[1]) - 1 if position else -1]
        raise ConfigError(f"{source} is not valid TOML: {exc}{_cause(line)}") from exc
    if _is_deeper(document, TOML_DEPTH_MAX):
        raise too_deep
    return document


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


def _decode(data: bytes, source: str, comments: bool, keep_newlines: bool) -> str:
    encoding = detect_encoding(data)
    name = encoding.upper().removesuffix("-SIG")
    try:
        text = data.decode(encoding, "surrogateescape").lstrip("\ufeff")
    except UnicodeDecodeError as exc:
        raise ConfigError(
            f"{source} is not valid {name} ({exc.reason}); save it as UTF-8"
        ) from exc
    if not keep_newlines:
        text = _LINE_BREAK.sub("\n", text).removesuffix("\x1a")
    if comments:
        text = _COMMENT.sub(_repair_comment, text)
    if bad := _UNDECODABLE.search(text):
        line = 1 + text.count("\n", 0, bad.start())
        raise ConfigError(
            f"{source} is not {name}: line {line} has the byte "
            f"{ord(bad[0]) & 0xFF:#x}; save it as UTF-8"
        )
    return text


def _repair_comment(comment: re.Match[str]) -> str:
    may_be_in_string = comment["quote"] is not None
    return comment[0] if may_be_in_string else _UNDECODABLE.sub("?", comment[0])


def _is_deeper(node: object, levels: int) -> bool:
    if not isinstance(node, dict | list):
        return False
    children = node.values() if isinstance(node, dict) else node
    return levels == 0 or any(_is_deeper(child, levels - 1) for child in children)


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
