"""Checks that every layer must pass: what it stores can be read again."""

from __future__ import annotations

import pickle
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from random import Random

from revstore.errors import CorruptionError
from revstore.interfaces.layer import Layer
from revstore_conformance.failures import ClauseError
from revstore_conformance.layer.harness import PLACE, TEXT, LayerHarness, altered
from revstore_conformance.recorder import format_value

THREADS = 4
STORED_FILE = "stored"


def check_round_trip(harness: LayerHarness) -> None:
    """Y-01: every value decodes to itself, even one that the layer has encoded before."""
    layer = harness.make()
    for value, place in harness.samples():
        stored = layer.encode(value, place)
        if type(stored) is not bytes:
            raise ClauseError(f"encode returned a {type(stored).__name__}", "bytes")
        _expect_value(layer, stored, place, value)
        _expect_value(layer, layer.encode(stored, place), place, stored)


def check_any_order(harness: LayerHarness) -> None:
    """Y-02: stored values decode in any order, and more than once."""
    layer = harness.make()
    rows = [(layer.encode(v, place), place, v) for v, place in harness.samples()] * 2
    Random(harness.seed).shuffle(rows)
    for row in rows:
        _expect_value(layer, *row)


def check_another_process(harness: LayerHarness) -> None:
    """Y-02, Y-06: a new process reads the stored values, and has the same form."""
    layer, directory = harness.make(), harness.new_directory()
    if not isinstance(layer.form, str):
        raise ClauseError(f"form is a {type(layer.form).__name__}", "a str", "Y-06")
    stored = [layer.encode(value, place) for value, place in harness.samples()]
    (directory / STORED_FILE).write_bytes(pickle.dumps(stored))
    harness.run_child((read_stored_values,), directory)
    if (form := (directory / "form").read_text("utf-8")) != layer.form:
        raise ClauseError(f"form {form!r} in a new process", repr(layer.form), "Y-06")


def read_stored_values(harness: LayerHarness, directory: Path) -> None:
    layer = harness.make()
    (directory / "form").write_text(layer.form, "utf-8")
    stored = pickle.loads((directory / STORED_FILE).read_bytes())
    for data, (value, place) in zip(stored, harness.samples(), strict=True):
        _expect_value(layer, data, place, value)


def check_threads(harness: LayerHarness) -> None:
    """Y-03: threads that encode and decode at the same time get their own values."""
    layer = harness.make()

    def work(thread: int) -> None:
        for number in range(harness.scaled(3000)):
            place = b"row current %d/%d" % (thread, number)
            value = place * (number % 400)
            _expect_value(layer, layer.encode(value, place), place, value)

    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(work, range(THREADS)))
    finally:
        sys.setswitchinterval(interval_s)


def check_growth(harness: LayerHarness) -> None:
    """Y-04: no value grows by more than 1 KiB and a thousandth."""
    layer = harness.make()
    for value, place in harness.samples():
        limit = len(value) + 1024 + len(value) // 1000
        if (size := len(layer.encode(value, place))) > limit:
            found = f"{len(value):,} bytes were stored as {size:,}"
            raise ClauseError(found, f"at most {limit:,}")


def check_damaged_values(harness: LayerHarness) -> None:
    """Y-05: damaged bytes raise CorruptionError or decode, and never anything else."""
    layer = harness.make()
    for value in (b"", b"v", TEXT * 3):
        for change, stored in altered(layer.encode(value, PLACE)):
            try:
                with suppress(CorruptionError):
                    result = layer.decode(stored, PLACE)
                    assert type(result) is bytes, f"it returned {result!r}"
            except Exception as exc:
                found = f"with {change}, decode failed: {type(exc).__name__}: {exc}"
                raise ClauseError(found, "CorruptionError") from None


def check_in_a_member(harness: LayerHarness) -> None:
    """Y-10: a member with this layer serves clients, and survives a kill."""
    harness.run_in_members()


def _expect_value(layer: Layer, stored: bytes, place: bytes, value: bytes) -> None:
    __tracebackhide__ = True
    try:
        result = layer.decode(stored, place)
    except CorruptionError as exc:
        raise ClauseError(f"decode raised {exc!r}", format_value(value)) from None
    if type(result) is not bytes or result != value:
        raise ClauseError(format_value(result), format_value(value))


if __name__ == "__main__":
    LayerHarness.child_main()
