"""No session and nonce are used twice, even if the clock stands still."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from revstore.errors import CorruptionError
from revstore_encrypt import cipher
from revstore_encrypt.cipher import Encryption
from tests.support.stores.layers import key


@pytest.fixture(autouse=True)
def _stopped_clock(monkeypatch):
    monkeypatch.setattr(cipher, "time_ns", lambda: 0)


def make(*numbers):
    return Encryption([key(number) for number in numbers], Path("keys"))


def test_full_sessions_are_replaced(monkeypatch):
    """Threads may race for a session's last number."""
    monkeypatch.setattr(cipher, "SESSION_VALUES", 5)
    layer = make(1)
    with ThreadPoolExecutor(4) as pool:
        stored = list(pool.map(lambda _: layer.encode(b"v", b"p"), range(400)))
    assert len(set(stored)) == 400
    assert len({data[:16] for data in stored}) >= 80
    assert {make(1).decode(data, b"p") for data in stored} == {b"v"}


def test_restart_and_fork_begin_new_sessions(monkeypatch):
    """A restart is also what a copied directory gets."""
    layer = make(1)
    stored = [layer.encode(b"v", b"p"), make(1).encode(b"v", b"p")]
    monkeypatch.setattr(cipher.os, "getpid", lambda: -1)
    stored.append(layer.encode(b"v", b"p"))
    assert len({data[:16] for data in stored}) == 3


def test_first_key_encrypts_and_all_decrypt():
    """The form follows the first key, and an error names the missing one."""
    old = make(1).encode(b"old", b"p")
    new = make(2, 1).encode(b"new", b"p")
    assert (make(2, 1).decode(old, b"p"), make(2).decode(new, b"p")) == (b"old", b"new")
    assert make(2, 1).form == make(2).form != make(1).form
    with pytest.raises(CorruptionError, match=f"{make(1).form} is not in keys"):
        make(2).decode(old, b"p")
