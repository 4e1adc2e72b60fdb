"""Turns a crash inside a storage engine's C code into an orderly exit or restart.

A damaged or truncated file can make an engine that maps it fault or fail an assertion.
The call cannot be unwound, and Python's own signal handlers would run too late, so the
handler is a ctypes callback on the faulting thread. Any other crash goes to the previous
handler. See docs/design/backends.md.
"""

from __future__ import annotations

import ctypes
import faulthandler
import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import NamedTuple, NoReturn


class Fault(NamedTuple):
    """An engine's account of a crash in its code."""

    message: str
    restart_helps: bool
    """True if the next start will diagnose the fault instead of repeating it."""


Explain = Callable[[FrameType, str], Fault | None]
"""Given the interrupted frame and the signal's name; None if the crash is elsewhere."""

_SIGACTION_BYTES = 256
"""More than ``struct sigaction`` needs on any platform. It begins with the handler."""

_explainers: list[Explain] = []
_previous: dict[int, ctypes.Array[ctypes.c_char]] = {}
_restarts = False
_is_enabled = True
_libc = ctypes.CDLL(None) if os.name == "posix" else None


def restart_after_faults() -> None:
    """Execute the program again after a fault, instead of exiting with status 1."""
    global _restarts
    _restarts = True


def set_fault_handlers(enabled: bool) -> None:
    """Allow or forbid revstore's handlers for SIGSEGV, SIGBUS and SIGABRT.

    They apply to the whole process, and are installed when an LMDB store is opened.
    Without them, a damaged file can end the process by a signal, with no explanation.
    Forbidding them also removes them, unless the program has replaced them since.
    """
    global _is_enabled
    _is_enabled = enabled
    if not enabled:
        _uninstall()
    elif _explainers:
        _install()


def catch_faults(explain: Explain) -> None:
    """Handle the crashes that ``explain`` recognizes, if allowed. Idempotent."""
    if explain not in _explainers:
        _explainers.append(explain)
        if _is_enabled:
            _install()


def _install() -> None:
    if _libc is None:
        return
    for number in {signal.SIGBUS, signal.SIGSEGV, signal.SIGABRT} - _previous.keys():
        # A Java or Go runtime recovers from faults at any moment, so the program's
        # own handler must never be replaced, however briefly.
        action = _action(_libc, number)
        if not _address(action) or _is_faulthandler(_libc, number, _address(action)):
            _previous[number] = action
            _libc.signal(number, _handler)


def _uninstall() -> None:
    ours = ctypes.cast(_handler, ctypes.c_void_p).value
    while _libc is not None and _previous:
        number, previous = _previous.popitem()
        if _address(_action(_libc, number)) == ours:
            _libc.sigaction(number, previous, None)


def _action(libc: ctypes.CDLL, number: int) -> ctypes.Array[ctypes.c_char]:
    action = ctypes.create_string_buffer(_SIGACTION_BYTES)
    libc.sigaction(number, None, action)
    return action


def _address(action: ctypes.Array[ctypes.c_char]) -> int | None:
    """Return the address of an action's handler, or None for the default."""
    return ctypes.c_void_p.from_buffer(action).value


def _is_faulthandler(libc: ctypes.CDLL, number: int, address: int | None) -> bool:
    """Return True for a handler in the interpreter that ``signal`` did not install."""
    if not faulthandler.is_enabled() or callable(signal.getsignal(number)):
        return False
    interpreter = ctypes.cast(ctypes.pythonapi.Py_IsInitialized, ctypes.c_void_p).value
    return _library_of(libc, address) == _library_of(libc, interpreter)


def _library_of(libc: ctypes.CDLL, address: int | None) -> int | None:
    """Return the base address of the executable or library that holds an address."""
    info = (ctypes.c_void_p * 4)()  # Dl_info
    libc.dladdr(ctypes.c_void_p(address), info)
    base: int | None = info[1]
    return base


def _handle(number: int) -> None:
    assert _libc is not None
    try:
        frame, name = sys._getframe().f_back, signal.Signals(number).name
        for explain in _explainers if _is_enabled else ():
            if frame is not None and (fault := explain(frame, name)):
                _leave(fault)
    finally:
        # A handler that was installed after ours may call it after its removal, or may
        # be the previous one too. The second call then takes the default action.
        default = ctypes.create_string_buffer(_SIGACTION_BYTES)
        _libc.sigaction(number, _previous.pop(number, default), None)
        signal.raise_signal(number)


def _leave(fault: Fault) -> NoReturn:
    with suppress(OSError):
        os.write(2, f"revstore: {fault.message}\n".encode(errors="replace"))
    if _restarts and fault.restart_helps:
        with suppress(OSError):
            # The new program would inherit the blocked signal.
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
    os._exit(1)


_handler = ctypes.CFUNCTYPE(None, ctypes.c_int)(_handle)
