r"""Makes arbitrary bytes safe to print on a terminal.

The only escape is ``\xNN``, for one byte. A backslash is escaped only where it would
read as such an escape, so JSON and Windows paths look as they were written.
"""

from __future__ import annotations

import re

_ESCAPE = rb"\\x([0-9a-fA-F]{2})"
_SUSPECT = re.compile(r"\\(?=x[0-9a-fA-F]{2})|[^ -~]")


def escape(data: bytes | str, *, multiline: bool = False) -> str:
    """Return printable text from which ``unescape`` recovers the bytes.

    Invalid UTF-8, control characters and invisible characters, such as bidirectional
    overrides, are escaped. ``multiline`` keeps line feeds and tabs. The result is plain
    text: give it to Rich as ``Text``, never as markup.
    """
    text = data if isinstance(data, str) else data.decode(errors="surrogateescape")
    kept = "\n\t" if multiline else ""

    def replace(match: re.Match[str]) -> str:
        character = match[0]
        if character in kept or (character != "\\" and character.isprintable()):
            return character
        is_byte = "\udc80" <= character <= "\udcff"
        raw = character.encode(errors="surrogateescape" if is_byte else "surrogatepass")
        return "".join(f"\\x{byte:02x}" for byte in raw)

    return _SUSPECT.sub(replace, text)


def unescape(text: str) -> bytes:
    """Return the bytes that ``escape`` printed as ``text``."""
    raw = text.encode(errors="surrogateescape")
    return re.sub(_ESCAPE, lambda match: bytes([int(match[1], 16)]), raw)
