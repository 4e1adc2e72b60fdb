"""Keeps the values of secret options out of errors, logs and reports.

Drivers quote their arguments in messages that revstore does not control. Secrets are
therefore registered for the whole process, and removed from text on its way out.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any

REDACTED = "<redacted>"
WORD_LENGTH_MAX = 7
"""A secret this short also occurs by chance, so it is only matched as a whole word."""

_PASSWORDS = (
    # Without an "@", skip the whole word instead of searching it again at each "://".
    r"://[^:/\s]*:(?:(\S+)@|\S*)",
    r"(?i)password\s*=\s*'((?:\\.|[^'\\])+)'",
    r"(?i)password\s*=\s*([^\s']+)",
    r"(?i)password=([^\s&;']+)",
)
_secrets: set[str] = set()


def add_secret(value: object) -> None:
    """Redact ``value``, and any password inside it, for the rest of the process."""
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list | tuple | set | frozenset):
        for item in value:
            add_secret(item)
    elif value is not None:
        text = value.decode(errors="replace") if isinstance(value, bytes) else value
        _secrets.update(filter(str.strip, _spellings(str(text))))


def add_passwords(text: str) -> None:
    """Redact the passwords in a text's URLs and connection strings."""
    for pattern in _PASSWORDS:
        add_secret(re.findall(pattern, text))


def add_argument_secrets(arguments: Sequence[str]) -> None:
    """Redact what may be a secret in a command line, however it is mistyped.

    That is any password in a URL or connection string, and the word after a ``--set``
    that has no value of its own.
    """
    lacks_value = is_set = False
    for argument in arguments:
        if lacks_value and not argument.startswith("-"):
            add_secret(argument)
        lacks_value = False
        add_passwords(argument)
        if is_set or argument.startswith("--set="):
            setting = argument if is_set else argument.removeprefix("--set=")
            lacks_value = "=" not in setting
        is_set = argument == "--set"


def redact(text: str) -> str:
    """Return ``text`` with every secret replaced."""
    found = [secret for secret in _secrets.copy() if secret in text]
    if not found:
        return text
    # Longest first, so that a secret is not split by a shorter one inside it.
    patterns = map(_pattern, sorted(found, key=len, reverse=True))
    return re.sub("|".join([REDACTED, *patterns]), REDACTED, text)


def redact_all(value: Any) -> Any:
    """Redact every string in nested lists and dictionaries, except for the keys."""
    if isinstance(value, str):
        return redact(value)
    if isinstance(value, dict):
        return {key: redact_all(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [redact_all(item) for item in value]
    return value


def has_secrets() -> bool:
    """Return True if ``redact`` can change any text."""
    return bool(_secrets)


def _spellings(secret: str) -> Iterator[str]:
    """Yield a secret and its passwords, both as they are and as messages quote them."""
    import json
    from urllib.parse import unquote

    passwords = [word for pattern in _PASSWORDS for word in re.findall(pattern, secret)]
    unescaped = [re.sub(r"\\(.)", r"\1", word) for word in passwords]
    for text in (
        secret,
        secret.strip(),
        *passwords,
        *unescaped,
        *map(unquote, passwords),
    ):
        yield text
        yield repr(text)[1:-1]
        yield repr(text + '"')[1:-2]  # As part of a string with both kinds of quotes.
        yield repr(text.encode(errors="replace"))[2:-1]
        yield json.dumps(text)[1:-1]
        yield json.dumps(text, ensure_ascii=False)[1:-1]


def _pattern(secret: str) -> str:
    if len(secret) > WORD_LENGTH_MAX:
        return re.escape(secret)
    return rf"(?<![^\W_]){re.escape(secret)}(?![^\W_])"
