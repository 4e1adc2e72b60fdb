"""The checksum line keeps the bytes that releases have stored, and detects damage."""

import pytest

from revstore_member.replica.startup.checksum_line import ChecksumLine

BODY = b"123456789"
STORED = {
    ChecksumLine.HEX: b"cbf43926\n123456789",
    ChecksumLine.DECIMAL: b"3421780262\n123456789",
}


@pytest.mark.parametrize("line", ChecksumLine)
def test_the_stored_form_is_fixed(line):
    """The checksum is CRC-32's standard check value."""
    assert line.add(BODY) == STORED[line]
    assert line.verify(STORED[line]) == BODY


@pytest.mark.parametrize("line", ChecksumLine)
def test_damage_is_detected(line):
    """The file is cut short, has a flipped bit, or has no body."""
    content = STORED[line]
    for position in range(len(content)):
        flipped = bytearray(content)
        flipped[position] ^= 1
        assert line.verify(bytes(flipped)) is None
        assert line.verify(content[:position]) is None
    assert line.verify(line.add(b"")) is None
