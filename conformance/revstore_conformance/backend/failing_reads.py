"""The backend check for read errors, and its child process."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

from revstore.interfaces.backend import Backend, Snapshot
from revstore_conformance.backend.harness import (
    BackendHarness,
    contents,
    read_all,
    write,
)
from revstore_conformance.read_errors import (
    OPEN,
    Arm,
    Operations,
    inject_read_errors,
    run_trials,
)

ROWS = [(b"%04d" % number, b"%d " % number**9 * 8) for number in range(600)]
KEYS = [key for key, _ in ROWS]
VALUES = [value for _, value in ROWS]
AFTER_WRITE = [*ROWS[:100], (b"0300", b"new"), *ROWS[500:-1]]

_READS: dict[str, tuple[Callable[[Snapshot], object], object]] = {
    OPEN: (lambda view: read_all(view, "alpha"), ROWS),
    "snapshot": (lambda view: view.get("alpha", KEYS[9]), VALUES[9]),
    "get": (lambda view: [view.get("alpha", key) for key in KEYS[::50]], VALUES[::50]),
    "get_many": (lambda view: view.get_many("alpha", KEYS[::7]), VALUES[::7]),
    "scan": (lambda view: read_all(view, "alpha", chunk=50), ROWS),
    "reverse": (lambda view: read_all(view, "alpha", reverse=True), ROWS[::-1]),
    "scan_values": (
        lambda view: [
            v for _, part in view.scan_values("alpha", b"", None) for v in part
        ],
        VALUES,
    ),
    "scan_keys": (lambda view: view.scan_keys("alpha", b"", None, 600), KEYS),
    "neighbors": (
        lambda view: view.get_neighbors("alpha", KEYS[301]),
        (*ROWS[300:302],),
    ),
    "count": (lambda view: view.count("alpha", b"", None), len(ROWS)),
}
"""Each read, with its correct result."""
_SCANS: dict[
    str, tuple[Callable[[Snapshot], Iterator[Sequence[object]]], Sequence[object]]
] = {
    "resumed_scan": (lambda view: view.scan("alpha", b"", None, chunk=50), ROWS),
    "resumed_reverse": (
        lambda view: view.scan("alpha", b"", None, chunk=50, reverse=True),
        ROWS[::-1],
    ),
    "resumed_values": (
        lambda view: (
            part for _, part in view.scan_values("alpha", b"", None, chunk=50)
        ),
        VALUES,
    ),
}
"""Each read that returns chunks, with its correct result."""


def check_read_errors_are_reported(harness: BackendHarness) -> None:
    """B-23: when a read from the disk fails, no call returns or stores wrong data."""
    harness.require(harness.capabilities.persistent, "not persistent")
    template = harness.new_directory()
    for rows in (ROWS, []):  # Some engines move the rows out of their log on opening.
        with closing(harness.open(template)) as backend:
            write(backend, rows)
    trials = inject_read_errors(harness, read_with_errors, template, OPERATIONS)
    for name, directory, has_succeeded in trials:
        if name in (OPEN, "write", "compact"):
            with closing(harness.open(directory)) as backend:
                rows = contents(backend)["alpha"]
            allowed = [ROWS, AFTER_WRITE][has_succeeded:] if name == "write" else [ROWS]
            assert rows in allowed, f"a read error in {name!r} changed the data"


def read_with_errors(harness: BackendHarness, root: Path, period: int) -> None:
    run_trials(root, period, harness.open, OPERATIONS)


def _read(name: str, backend: Backend, arm: Arm) -> None:
    read, expected = _READS[name]
    if name == "snapshot":
        arm()
    with backend.snapshot() as snapshot:
        if name != "snapshot":
            arm()
        result = read(snapshot)
    assert result == expected, f"the result is wrong or incomplete: {result!r:.80}"


def _resume(name: str, backend: Backend, arm: Arm) -> None:
    """Fail a read after the first chunk, since stepping has its own error path."""
    start, expected = _SCANS[name]
    with backend.snapshot() as snapshot:
        chunks = start(snapshot)
        result = list(next(chunks))
        arm()
        result += [item for chunk in chunks for item in chunk]
    assert result == expected, f"{len(result)} of {len(expected)} rows were returned"


def _write(backend: Backend, arm: Arm) -> None:
    arm()
    level = backend.capabilities.durability_max
    write(
        backend, [(b"0300", b"new")], KEYS[-1:], [(b"0100", b"0500")], durability=level
    )


def _compact(backend: Backend, arm: Arm) -> None:
    arm()
    list(backend.compact())


def _verify(backend: Backend, arm: Arm) -> None:
    arm()
    if backend.capabilities.verify:
        backend.verify()


OPERATIONS: Operations = {
    **{name: partial(_read, name) for name in _READS},
    **{name: partial(_resume, name) for name in _SCANS},
    "write": _write,
    "compact": _compact,
    "verify": _verify,
}

if __name__ == "__main__":
    BackendHarness.child_main()
