"""Escaping of bytes for terminals."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from revstore.common.terminal import escape, unescape

PIECES = [b"\\", b"x", b"5c", b"f", b"\xff", b"\n", b"\x1b", "\u202e\x9b\xe9".encode()]


@settings(max_examples=60, deadline=None, derandomize=True)
@given(st.lists(st.sampled_from(PIECES) | st.binary(max_size=3)).map(b"".join))
def test_any_bytes_become_printable_and_can_be_recovered(raw):
    """Escaped text is printable, and no two inputs share it."""
    assert escape(raw).isprintable()
    assert unescape(escape(raw)) == raw
    assert unescape(escape(raw, multiline=True)) == raw


@pytest.mark.parametrize(
    ("raw", "shown"),
    [
        (b"\x1b[2J\r", r"\x1b[2J\x0d"),
        ("\x9b\u202e", r"\xc2\x9b\xe2\x80\xae"),
        (b"\xff", r"\xff"),
        (rb"\xff", r"\x5cxff"),
        ("\ud800", r"\xed\xa0\x80"),
        ('{"a": "\\"\xe9\u65e5\\n"}\n\t[red]', '{"a": "\\"\xe9\u65e5\\n"}\n\t[red]'),
    ],
)
def test_only_unsafe_characters_are_escaped(raw, shown):
    """Control and invisible characters are escaped; ordinary text is unchanged."""
    assert escape(raw, multiline=True) == shown
