"""Checks for layers that encrypt. They find common mistakes, and prove no cipher safe."""

from __future__ import annotations

import os
from functools import partial
from pathlib import Path

from revstore.errors import CorruptionError
from revstore.interfaces.layer import Layer
from revstore_conformance.failures import ClauseError, expect_error
from revstore_conformance.layer.harness import PLACE, TEXT, LayerHarness, altered

WINDOW_BYTES = 12
"""So many bytes of a value do not appear in a ciphertext by chance."""
REPEATS = 300


def check_values_are_hidden(harness: LayerHarness) -> None:
    """Y-07: no part of a value appears in what is stored, whatever its size."""
    layer = harness.make_concealing()
    for value, place in harness.samples():
        stored = layer.encode(value, place)
        last = len(value) - WINDOW_BYTES
        for start in (0, last // 2, last) if last >= 0 else ():
            part = value[start : start + WINDOW_BYTES]
            if any(part) and part in stored:  # A header may have zeros of its own.
                found = f"a value of {len(value)} bytes is readable at byte {start}"
                raise ClauseError(found)


def check_nonces_never_repeat(harness: LayerHarness) -> None:
    """Y-07: one value is stored differently each time, also by a new instance."""
    first = harness.make_concealing()
    stored = _encode_repeatedly(first) + _encode_repeatedly(harness.make())
    _expect_distinct(stored, "two instances")


def check_nonces_after_a_fork(harness: LayerHarness) -> None:
    """Y-07: a forked child does not store a value as its parent does."""
    harness.make_concealing()
    harness.run_child((encode_on_both_sides,), harness.new_directory())


def encode_on_both_sides(harness: LayerHarness, directory: Path) -> None:
    layer, file = harness.make(), directory / "child"
    layer.encode(TEXT, PLACE)
    if not (child := os.fork()):
        try:
            file.write_text(" ".join(data.hex() for data in _encode_repeatedly(layer)))
        finally:
            os._exit(0)
    ours = _encode_repeatedly(layer)
    os.waitpid(child, 0)
    # A layer may refuse to work in the child, since a store does too.
    theirs = file.read_text().split() if file.exists() else []
    _expect_distinct([*ours, *map(bytes.fromhex, theirs)], "a parent and its child")


def check_changes_are_detected(harness: LayerHarness) -> None:
    """Y-08: every changed, added or missing byte raises CorruptionError."""
    layer = harness.make_concealing()
    for value in (b"", b"v", TEXT):
        for change, stored in altered(layer.encode(value, PLACE)):
            decode = partial(layer.decode, stored, PLACE)
            expect_error(CorruptionError, decode, f"decoding a value with {change}")


def check_moves_are_detected(harness: LayerHarness) -> None:
    """Y-08: a value that is read at another place raises CorruptionError."""
    layer = harness.make_concealing()
    stored = layer.encode(TEXT, PLACE)
    for _, place in altered(PLACE):
        decode = partial(layer.decode, stored, place)
        expect_error(CorruptionError, decode, f"decoding {PLACE!r} at {place!r}")


def _encode_repeatedly(layer: Layer) -> list[bytes]:
    return [layer.encode(TEXT, PLACE) for _ in range(REPEATS)]


def _expect_distinct(stored: list[bytes], writers: str) -> None:
    if repeats := len(stored) - len(set(stored)):
        raise ClauseError(f"{writers} stored the same bytes {repeats} times")


if __name__ == "__main__":
    LayerHarness.child_main()
