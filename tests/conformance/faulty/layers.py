"""Layers that each break one clause."""

import hmac
import itertools
import os
import threading
import zlib
from base64 import b64decode, b64encode

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from revstore.errors import CorruptionError
from revstore.hookspecs import LayerPlugin, hookimpl
from revstore.interfaces.layer import Layer

KEY = bytes(range(32))


class Unchanged(Layer):
    """Correct."""

    def encode(self, value, place):
        return value

    def decode(self, stored, place):
        return stored


class Sealed(Layer):
    """Correct."""

    conceals = True

    def __init__(self):
        self.cipher = AESGCM(KEY)

    def nonce(self):
        return os.urandom(12)

    def encode(self, value, place):
        nonce = self.nonce()
        return nonce + self.cipher.encrypt(nonce, value, place)

    def decode(self, stored, place):
        try:
            return self.cipher.decrypt(stored[:12], stored[12:], place)
        except (InvalidTag, ValueError):
            raise CorruptionError("changed") from None


class GuessesByMagic(Layer):
    """Takes a short value that begins with its marker for a compressed one."""

    def encode(self, value, place):
        return b"Z" + zlib.compress(value) if len(value) > 100 else value

    def decode(self, stored, place):
        try:
            return zlib.decompress(stored[1:]) if stored[:1] == b"Z" else stored
        except zlib.error:
            raise CorruptionError("not zlib") from None


class ReturnsViews(Unchanged):
    def decode(self, stored, place):
        return memoryview(stored)


class ChainsValues(Layer):
    """Shares one compression stream between all values."""

    def __init__(self):
        self.writer, self.reader = zlib.compressobj(), zlib.decompressobj()

    def encode(self, value, place):
        return self.writer.compress(value) + self.writer.flush(zlib.Z_SYNC_FLUSH)

    def decode(self, stored, place):
        try:
            return self.reader.decompress(stored)
        except zlib.error:
            raise CorruptionError("not zlib") from None


class ForgetsItsKey(Sealed):
    KEY = os.urandom(32)

    def __init__(self):
        self.cipher = AESGCM(self.KEY)


class RandomForm(Unchanged):
    def __init__(self):
        self.form = f"process {os.getpid()}"


class SharesABuffer(Unchanged):
    def encode(self, value, place):
        self.buffer = value
        threading.Event().wait(0.0001)
        return self.buffer


class Base64(Layer):
    def encode(self, value, place):
        return b64encode(value)

    def decode(self, stored, place):
        return b64decode(stored)


class LeaksItsErrors(Layer):
    def encode(self, value, place):
        return zlib.compress(value)

    def decode(self, stored, place):
        return zlib.decompress(stored)


class OnlySigns(Unchanged):
    conceals = True

    def encode(self, value, place):
        return value + hmac.digest(KEY, place + value, "sha256")


class CountsFromZero(Sealed):
    def __init__(self):
        super().__init__()
        self.numbers = itertools.count()

    def nonce(self):
        return next(self.numbers).to_bytes(12)


class IgnoresForks(CountsFromZero):
    def __init__(self):
        super().__init__()
        self.numbers = itertools.count(int.from_bytes(os.urandom(11)))


class UncheckedVersion(Sealed):
    def encode(self, value, place):
        return b"\1" + super().encode(value, place)

    def decode(self, stored, place):
        return super().decode(stored[1:], place)


class IgnoresThePlace(Sealed):
    def encode(self, value, place):
        return super().encode(value, b"")

    def decode(self, stored, place):
        return super().decode(stored, b"")


class Hangs(Unchanged):
    def encode(self, value, place):
        threading.Event().wait()


class RefusesEntries(Unchanged):
    def encode(self, value, place):
        if place.startswith(b"entry "):
            raise KeyError(place)
        return value


@hookimpl
def revstore_register_layer(register):
    for name, layer in list(globals().items()):
        if isinstance(layer, type) and issubclass(layer, Layer) and layer is not Layer:
            register(
                LayerPlugin(name=name, summary=name, factory=lambda _, new=layer: new())
            )
