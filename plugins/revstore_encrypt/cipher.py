"""AES-256-GCM, with the value's place as associated data (docs/design/layers.md).

    key ID (4) | salt (12) | nonce (12) | ciphertext | tag (16)

GCM is broken if a nonce repeats under one key. A counter that is kept on disk would
repeat after a crash or in a copied directory, and random nonces would limit a key to
2**32 values. So values are encrypted in *sessions*. Each has a random salt, from which
its own key is derived, and counts its nonces in memory. No session outlives its process.
"""

from __future__ import annotations

import hmac
import os
from collections.abc import Sequence
from functools import lru_cache, partial
from itertools import count
from pathlib import Path
from struct import Struct
from time import time_ns

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from revstore.errors import CorruptionError
from revstore.interfaces.layer import Layer

ID_BYTES = 4
SALT_BYTES = 12
SESSION_VALUES = 1 << 24
"""A session ends after this many values, well within GCM's limit for one key."""
SESSIONS_CACHED = 4096

_NONCE = Struct(">Iq")
"""The counter, and the time. A virtual machine that resumes twice from one snapshot
repeats a session's counter, but not its clock."""
_SESSION_END = ID_BYTES + SALT_BYTES
_NONCE_END = _SESSION_END + _NONCE.size


class Encryption(Layer):
    """Encrypts with the first key, and decrypts with any."""

    conceals = True

    def __init__(self, keys: Sequence[bytes], source: Path) -> None:
        self._key = keys[0]
        self.form = f"key {_key_id(self._key).hex()}"
        by_id = {_key_id(key): key for key in keys}
        find = partial(_find_cipher, by_id, source)
        self._find_cipher = lru_cache(SESSIONS_CACHED)(find)
        self._session = _Session(self._key)

    def encode(self, value: bytes, place: bytes) -> bytes:
        session = self._session
        number = next(session.numbers)  # One call, so no two threads get the same.
        # A forked child has a copy of its parent's counter.
        if number >= SESSION_VALUES or session.pid != os.getpid():
            self._session = _Session(self._key)
            return self.encode(value, place)
        nonce = _NONCE.pack(number, time_ns())
        return session.name + nonce + session.cipher.encrypt(nonce, value, place)

    def decode(self, stored: bytes, place: bytes) -> bytes:
        if len(stored) < _NONCE_END:
            raise CorruptionError("it is too short to be encrypted")
        cipher = self._find_cipher(stored[:_SESSION_END])
        nonce = stored[_SESSION_END:_NONCE_END]
        try:
            return cipher.decrypt(nonce, stored[_NONCE_END:], place)
        except InvalidTag:
            raise CorruptionError("it was changed or moved") from None


class _Session:
    def __init__(self, key: bytes) -> None:
        salt = os.urandom(SALT_BYTES)
        self.name = _key_id(key) + salt
        self.cipher = _session_cipher(key, salt)
        self.numbers = count()
        self.pid = os.getpid()


def _find_cipher(keys: dict[bytes, bytes], source: Path, session: bytes) -> AESGCM:
    key_id = session[:ID_BYTES]
    if key_id not in keys:
        raise CorruptionError(f"key {key_id.hex()} is not in {source}")
    return _session_cipher(keys[key_id], session[ID_BYTES:])


def _key_id(key: bytes) -> bytes:
    return hmac.digest(key, b"revstore encrypt 1 id", "sha256")[:ID_BYTES]


def _session_cipher(key: bytes, salt: bytes) -> AESGCM:
    return AESGCM(hmac.digest(key, b"revstore encrypt 1 session " + salt, "sha256"))
