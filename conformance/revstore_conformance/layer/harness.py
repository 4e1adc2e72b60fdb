"""Gives the checks a layer, and values and places to try it with."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

from revstore.errors import ConfigError
from revstore.interfaces.layer import Layer
from revstore_conformance.failures import ClauseError, NotRun
from revstore_conformance.harness import MemberSetup, PluginUnderTest

PLACE = b"row current /a/key"
TEXT = b'{"kind": "Secret", "password": "correct horse battery staple"}\n'


class LayerHarness(PluginUnderTest):
    hang_clause = "Y-09"

    def make(self) -> Layer:
        """Return a new instance. Raises: NotRun if it needs an option."""
        try:
            layer = self.instantiate()
        except ConfigError as exc:
            raise NotRun(f"it needs an --option: {exc}") from exc
        if not isinstance(layer, Layer):
            found = f"the factory returned a {type(layer).__name__}"
            raise ClauseError(found, "a Layer")
        return layer

    def make_concealing(self) -> Layer:
        layer = self.make()
        self.require(layer.conceals, "conceals = False")
        return layer

    def member_setup(self) -> MemberSetup:
        self.make()
        return super().member_setup()

    def samples(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the same values with their places, for the same seed."""
        random = Random(self.seed)
        yield from ((bytes([byte]), PLACE) for byte in range(256))
        for size in (0, 15, 16, 17, 255, 256, 4096, 65_535, 65_536, 3 << 20):
            yield random.randbytes(size), PLACE
            yield bytes(size), random.randbytes(size % 5000)
            yield (TEXT * (size // len(TEXT) + 1))[:size], b"entry %d 2 0" % size
        for _ in range(self.scaled(500)):
            value = random.randbytes(random.randrange(40)) * random.randrange(1, 20)
            yield value, random.randbytes(random.randrange(40))


def altered(stored: bytes) -> Iterator[tuple[str, bytes]]:
    """Yield each way to change one byte of a stored value or its length, with its name."""
    for position in range(len(stored)):
        for mask in (0x01, 0x80):
            changed = bytearray(stored)
            changed[position] ^= mask
            yield f"byte {position} changed", bytes(changed)
        yield f"only its first {position} bytes", stored[:position]
    yield "a byte appended", stored + b"\0"
    yield "a byte prepended", b"\0" + stored
