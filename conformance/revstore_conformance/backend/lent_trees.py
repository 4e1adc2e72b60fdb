"""The backend check for ``lend_trees``, which calls the C functions as a kernel would."""

from __future__ import annotations

import ctypes
from ctypes import CFUNCTYPE, POINTER, c_int, c_size_t, c_void_p
from functools import partial
from itertools import product
from random import Random

from revstore.interfaces.backend import PLACE, Backend, Pair
from revstore_conformance.backend.harness import KEYSPACES, write
from revstore_conformance.backend.optional import copy_runs, run_of

FOUND, AT_END, DOUBT, LONG_KEY = range(4)
FIND_KEYS_MAX = 32
BUFFER_WORDS = 16
"""Room for a ``Py_buffer``, whose first field is the address."""


class Span(ctypes.Structure):
    _fields_ = (("at", c_void_p), ("size", c_size_t))


class Writer(ctypes.Structure):
    _fields_ = (("at", c_void_p), ("room", c_size_t), ("has_overflowed", c_int))


class TreeCalls(ctypes.Structure):
    _fields_ = (
        ("tree", c_void_p),
        (
            "find",
            CFUNCTYPE(c_int, c_void_p, Span, POINTER(Span), c_size_t, POINTER(Span)),
        ),
        (
            "locate",
            CFUNCTYPE(c_int, c_void_p, Span, Span, Span, c_size_t, POINTER(Writer)),
        ),
    )


def check_lent_trees_agree_with_scan(backend: Backend) -> None:
    """B-35: each tree finds the values and the runs of its own keyspace and snapshot."""
    random = Random(0)
    sizes = (0, 1, 100, 100, 1500, 9000)
    rows = [(b"%04d" % n, random.randbytes(random.choice(sizes))) for n in range(300)]
    stored = {"gamma": rows[::2], "alpha": [], "beta": rows}
    for name, pairs in stored.items():
        write(backend, pairs, keyspaces=[name])
    keys = [key + end for key, _ in rows[::19] for end in (b"", b"\0")]
    keys += [b"\0", b"\xff", b"0299", b"0100" + b"x" * 600]
    with backend.snapshot() as snapshot:
        write(backend, [(key, b"later") for key in keys], keyspaces=KEYSPACES)
        search = partial(_search_all, list(stored.values()), keys)
        snapshot.lend_trees(list(stored), search)


def _search_all(
    stored: list[list[Pair]], keys: list[bytes], data: memoryview, trees: list[object]
) -> None:
    assert len(trees) == len(stored)
    for capsule, rows in zip(trees, stored, strict=True):
        tree = LentTree(data, capsule)
        values = dict(rows)
        for wanted in (*([key] for key in keys), keys[:FIND_KEYS_MAX][::-1]):
            found = tree.find(wanted)
            assert found is None or found == [values.get(key) for key in wanted], wanted
        for start, hi, limit in product(keys, (None, b"0150"), (1, 2, 50)):
            run = tree.locate(start, hi, limit)
            expected = rows[run_of(list(values), start, hi, limit)]
            assert run is None or run == expected, (start, hi, limit)


class LentTree:
    """Calls the functions of a capsule. Each method returns None if they decline."""

    def __init__(self, data: memoryview, capsule: object) -> None:
        unwrap = ctypes.PYFUNCTYPE(
            POINTER(TreeCalls), ctypes.py_object, ctypes.c_char_p
        )
        get_pointer = unwrap(("PyCapsule_GetPointer", ctypes.pythonapi))
        self._calls = get_pointer(capsule, b"revstore.tree").contents
        self._data = data
        self._file = _span(data)

    def find(self, keys: list[bytes]) -> list[bytes | None] | None:
        spans = (Span * len(keys))(*map(_span, keys))
        values = (Span * len(keys))()
        calls = self._calls
        outcome = calls.find(calls.tree, self._file, spans, len(keys), values)
        if outcome in (DOUBT, LONG_KEY):
            return None
        assert outcome == FOUND
        return [self._copy(value) if value.at else None for value in values]

    def locate(self, start: bytes, hi: bytes | None, limit: int) -> list[Pair] | None:
        places = ctypes.create_string_buffer((limit + 1) * PLACE.size)
        writer = Writer(ctypes.addressof(places), len(places))
        end = Span() if hi is None else _span(hi)
        calls = self._calls
        outcome = calls.locate(calls.tree, self._file, _span(start), end, limit, writer)
        if outcome in (DOUBT, LONG_KEY):
            return None
        assert outcome in (FOUND, AT_END)
        return copy_runs(self._data, [places.raw[: len(places) - writer.room]])[0]

    def _copy(self, value: Span) -> bytes:
        offset = value.at - self._file.at
        assert 0 <= offset <= self._file.size - value.size, "a value outside of data"
        return bytes(self._data[offset : offset + value.size])


def _span(data: bytes | memoryview) -> Span:
    """Return the place of bytes that the caller keeps alive."""
    # ctypes' own ``from_buffer`` rejects memory that is read-only.
    view = (c_void_p * BUFFER_WORDS)()
    ctypes.pythonapi.PyObject_GetBuffer(ctypes.py_object(data), view, 0)
    span = Span(view[0], len(data))
    ctypes.pythonapi.PyBuffer_Release(view)
    return span
