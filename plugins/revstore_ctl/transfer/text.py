"""Decodes a text file in blocks, since one line may be larger than memory."""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterable, Iterator

from revstore.errors import ConfigError

LINE_BREAK = re.compile(r"\r*\n|\r")
_UNDECODABLE = re.compile("[\udc80-\udcff]")
_ADVICE = "save it as UTF-8, or name its encoding, as in --encoding=cp1252"


def decode_blocks(blocks: Iterable[bytes], encoding: str, source: str) -> Iterator[str]:
    """Yield the text without DOS's end-of-file mark. No line break is split.

    Raises:
        ConfigError: the text is in another encoding.
    """
    line, held = 1, ""
    try:
        for block in codecs.iterdecode(blocks, encoding, "surrogateescape"):
            block = held + block
            text = block.rstrip("\r\x1a")
            held = block[len(text) :]
            if not text.isascii() and (bad := _UNDECODABLE.search(text)):
                line += len(LINE_BREAK.findall(text, 0, bad.start()))
                raise ConfigError(
                    f"{source} is not {encoding}: line {line} has the byte "
                    f"{ord(bad[0]) & 0xFF:#x}; {_ADVICE}"
                )
            line += len(LINE_BREAK.findall(text)) if "\r" in text else text.count("\n")
            yield text
    except UnicodeError as exc:
        reason = getattr(exc, "reason", exc)
        raise ConfigError(
            f"{source} is not valid {encoding} ({reason}); {_ADVICE}"
        ) from exc
    yield held.removesuffix("\x1a")
