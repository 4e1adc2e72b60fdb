"""Key files are read however they were saved, and no error quotes one."""

from base64 import b64encode, urlsafe_b64encode

import pytest

from revstore.errors import ConfigError
from revstore_encrypt.key_file import read_keys

NEW, OLD = b"\xfb\xff\xfe" * 10 + b"ab", bytes(range(32))
FIRST, SECOND = b64encode(NEW).decode(), b64encode(OLD).decode()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize(
    "first",
    [
        FIRST,
        FIRST.rstrip("="),
        urlsafe_b64encode(NEW).decode(),
        NEW.hex(),
        NEW.hex().upper(),
        f'  "{FIRST}"\t',
        f"# caf\xe9\n\n{FIRST}  # since May",
    ],
)
def test_spellings(first, newline, encoding, tmp_path):
    """Each gives the same keys in the same order."""
    path = tmp_path / "keys"
    path.write_text(f"{first}\n{SECOND}", encoding, newline=newline)
    assert read_keys(f"{path}") == [NEW, OLD]


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"", "has no key"),
        (f"# {FIRST}".encode(), "has no key"),
        (f"{SECOND}\n{FIRST[:-3]}".encode(), "line 2 of .* is not a key"),
        (f"{FIRST}{SECOND}".encode(), "line 1 of .* is not a key"),
        (NEW.hex()[:32].encode(), "line 1 of .* is not a key"),
        (b"correct horse battery staple", "line 1 of .* is not a key"),
        (NEW, "the key file"),
    ],
)
def test_unusable_files(content, problem, tmp_path):
    """The error says what a key is."""
    (path := tmp_path / "keys").write_bytes(content)
    with pytest.raises(ConfigError, match=f"{problem}.*openssl rand") as caught:
        read_keys(f"{path}")
    assert FIRST[:20] not in f"{caught.value}"


def test_missing_file_and_a_key_in_its_place(tmp_path):
    """A key that is given as the path is not repeated."""
    with pytest.raises(ConfigError, match="No such file"):
        read_keys(f"{tmp_path / 'gone'}")
    with pytest.raises(ConfigError, match="not the key itself") as caught:
        read_keys(SECOND)
    assert SECOND not in f"{caught.value}"
