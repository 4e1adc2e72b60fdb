"""Key files are read however they were saved, and no error quotes one."""

import os
from base64 import b64encode, urlsafe_b64encode
from random import Random

import pytest

from revstore.errors import ConfigError
from revstore.plugin.manager import PluginManager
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
    assert read_keys(path) == [NEW, OLD]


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
        read_keys(path)
    assert FIRST[:20] not in f"{caught.value}"


def refusal(name):
    with pytest.raises(ConfigError) as caught:
        PluginManager().make_layer("encrypt", {"key_file": name})
    return f"{caught.value}"


def test_missing_file_is_named():
    """A path may be as long as a key, and have only a key's characters."""
    name = "/etc/revstore/secrets/encryption/store-keys"
    assert f"{name} cannot be read: No such file" in refusal(name)


@pytest.mark.parametrize(
    "form", ["{}", "{}\n", '"{}"', "{0}\n{0}", "# May\n{}\r\n", "key: {}", "{0}" * 99]
)
def test_key_in_place_of_its_path_is_not_repeated(form):
    """A variable that is filled from a secret has the file's whole text."""
    for key in (Random(seed).randbytes(32) for seed in range(20)):
        text = b64encode(key).decode()
        for word in (text, text[:-1], urlsafe_b64encode(key).decode(), key.hex()):
            error = refusal(form.format(word))
            assert "not the key itself" in error
            assert word[10:20] not in error


def test_empty_path_names_its_option():
    """A script's variable may be unset."""
    assert "option 'key_file' for layer 'encrypt'" in refusal("")


def test_pipe_is_refused():
    """It would be empty when the key is read again."""
    reading, writing = os.pipe()
    with open(reading, "rb"):
        os.write(writing, FIRST.encode())
        os.close(writing)
        assert "is a pipe" in refusal(f"/dev/fd/{reading}")
