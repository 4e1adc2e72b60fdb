"""Loads the optional compiled kernels, and counts the work that they leave to Python.

A kernel either succeeds, or declines: it changes nothing, and returns its reason as a
``str`` (docs/design/kernels.md).
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Generic, TypeVar
from zlib import crc32

T = TypeVar("T")
if TYPE_CHECKING:
    import typing_extensions

    # ``typing`` has defaults only from Python 3.13 on.
    Code = typing_extensions.TypeVar("Code", default=Any)
else:
    Code = TypeVar("Code")

VARIABLE = "REVSTORE_KERNELS"
IN_USE = "compiled"
_OFF = ("0", "off", "false", "no")

declines: Counter[tuple[str, str]] = Counter()
"""By kernel and reason, the calls of this process that fell back to Python."""
_kernels: list[Kernel] = []
_is_suspended = False


class Kernel(Generic[Code]):
    """The compiled module ``NAME_kernel`` of a package.

    ``Code`` describes the module to a type checker; see the stubs ``NAME_kernel.pyi``.
    """

    __slots__ = ("_module", "code", "name")

    def __init__(self, package: str, name: str) -> None:
        self.name = name
        path = f"{package}.{name}_kernel"
        self._module = _load(path) if status() == IN_USE else None
        self.code: Code | None = None if _is_suspended else self._module
        """The module, or None if Python does all the work. Read it at each use."""
        _kernels.append(self)

    def decline(self, reason: str, calls: int = 1) -> None:
        """Count calls that the kernel left to Python; ``reason`` is a fixed word."""
        declines[self.name, reason] += calls

    def accept(self, result: T | str) -> T | None:
        """Return a kernel's result, or count it and return None if it is a reason."""
        if isinstance(result, str):
            self.decline(result)
            return None
        return result


class LazyKernel(Kernel[Code]):
    """A kernel that a start does not need, and that is loaded on first use."""

    __slots__ = ("_path",)

    def __init__(self, package: str, name: str) -> None:
        self.name = name
        self._path = f"{package}.{name}_kernel"
        self._module = None

    @property
    def code(self) -> Code | None:  # type: ignore[override]  # Nothing assigns to it.
        if self._module is None and status() == IN_USE:
            self._module = _load(self._path)
        return None if _is_suspended else self._module


@cache
def status() -> str:
    """Return ``IN_USE``, or the reason why Python does all the work."""
    if os.environ.get(VARIABLE, "").lower() in _OFF:
        return f"none (switched off by {VARIABLE})"
    try:
        module = import_module("revstore.common.spans_kernel")
    except ModuleNotFoundError:
        return "none (not compiled for this Python)"
    except ImportError as error:
        return f"none ({error})"
    if _is_outdated(Path(f"{module.__file__}.sources")):
        return "none (outdated; run 'make setup', or install revstore again)"
    return IN_USE


@contextmanager
def suspended() -> Iterator[None]:
    """Let Python do all the work in this process for a while, to compare the two."""
    was_suspended = _is_suspended
    _suspend(True)
    try:
        yield
    finally:
        _suspend(was_suspended)


def _is_outdated(record: Path) -> bool:
    """Return whether a clone's sources differ from those in its build's record."""
    if not record.exists():
        return False
    for line in record.read_bytes().split(b"\n"):
        checksum, _, name = line.partition(b" ")
        source = record.parent / os.fsdecode(name)
        if not source.is_file() or checksum != b"%d" % crc32(source.read_bytes()):
            return True
    return False


def _load(path: str) -> Any:
    try:
        return import_module(path)
    except ImportError as error:
        # Other kernels may already be in use, and they rely on this one.
        error.add_note(
            "The kernels are outdated or damaged. Install revstore again, run "
            f"'make setup' in its clone, or set {VARIABLE}=0."
        )
        raise


def _suspend(is_suspended: bool) -> None:
    global _is_suspended
    _is_suspended = is_suspended
    for kernel in _kernels:
        kernel.code = None if is_suspended else kernel._module
