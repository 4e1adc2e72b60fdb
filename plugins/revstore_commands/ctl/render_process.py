"""Runs renderers in a child process, because a thread that hangs cannot be stopped.

The child times each call itself, and exits if it takes too long. It therefore cannot
outlive its parent by more than one call.
"""

from __future__ import annotations

import faulthandler
import hashlib
import os
import pkgutil
import subprocess
import sys
import time
from contextlib import suppress
from typing import IO

import msgspec

from revstore.hookspecs import ProposedWrite, Rendering

CONTENT_MAX = 8 << 20
"""A result is cut after this many characters or bytes."""
OBJECTION_MAX = 500
IMPORT_S_MAX = 10.0
_LENGTH_BYTES = 4
_START = f"import sys; sys.path[:] = sys.argv[1:]; import {__name__} as m; m.serve()"


class Call(msgspec.Struct, frozen=True, array_like=True):
    target: str
    key: bytes
    value: bytes
    reveal: bool
    timeout_s: float
    write: ProposedWrite | None = None
    """If it is set, ``target`` checks it, and the reply's text is the objection."""


class Reply(msgspec.Struct, frozen=True, array_like=True):
    """A call's outcome. Without text, content or error, the value was declined."""

    text: str | None = None
    content: bytes | None = None
    hidden: dict[str, bytes] = {}
    """A digest of each hidden part."""
    is_cut: bool = False
    error: str = ""
    spent_s: float = 0.0


class RenderProcess:
    """The child process, which is started when it is needed. Not thread-safe."""

    def __init__(self) -> None:
        self._child: subprocess.Popen[bytes] | None = None

    def call(self, call: Call) -> Reply:
        """Return the renderer's reply, or one with an error if the child ended."""
        started = time.monotonic()
        try:
            child = self._child = self._child or _spawn()
            assert child.stdin is not None
            assert child.stdout is not None
            _send(child.stdin, msgspec.msgpack.encode(call))
            return msgspec.msgpack.decode(_receive(child.stdout), type=Reply)
        except BaseException as error:
            self.close()  # After an interrupt, the next call would get this reply.
            if not isinstance(error, OSError | EOFError | msgspec.DecodeError):
                raise
        # A crash counts as a timeout, because a new child is expensive too.
        spent_s = max(time.monotonic() - started, call.timeout_s)
        return Reply(error="it took too long, or crashed", spent_s=spent_s)

    def close(self) -> None:
        child, self._child = self._child, None
        if child is not None:
            with suppress(OSError), child:
                child.kill()


def serve() -> None:
    """Answer calls until the parent closes the pipe."""
    calls, replies = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
    os.dup2(2, 0)  # The null device: a renderer's input and output go nowhere.
    os.dup2(2, 1)
    with suppress(EOFError, OSError):
        while True:
            _send(replies, _answer(msgspec.msgpack.decode(_receive(calls), type=Call)))
    os._exit(0)  # Do not wait for a renderer's threads.


def _answer(call: Call) -> bytes:
    started = time.monotonic()
    try:
        # This watchdog works even while a renderer holds the interpreter's lock.
        if call.target.partition(":")[0] not in sys.modules:
            faulthandler.dump_traceback_later(IMPORT_S_MAX, exit=True)
        function = pkgutil.resolve_name(call.target)
        started = time.monotonic()
        faulthandler.dump_traceback_later(call.timeout_s, exit=True)
        if call.write is None:
            reply = _to_reply(function(call.key, call.value, call.reveal))
        else:
            reply = _to_objection(function(call.write))
        spent_s = time.monotonic() - started
        return msgspec.msgpack.encode(msgspec.structs.replace(reply, spent_s=spent_s))
    except BaseException as error:
        text = ascii(error)[:200]
        spent_s = time.monotonic() - started
        return msgspec.msgpack.encode(Reply(error=text, spent_s=spent_s))
    finally:
        faulthandler.cancel_dump_traceback_later()


def _to_objection(result: object) -> Reply:
    if not isinstance(result, str | None):
        raise TypeError("a check must return None or a str")
    return Reply(text=result and result[:OBJECTION_MAX])


def _to_reply(result: object) -> Reply:
    if result is None:
        return Reply()
    if not (isinstance(result, Rendering) and isinstance(result.content, str | bytes)):
        raise TypeError("a renderer must return None, or a Rendering of str or bytes")
    content = result.content[:CONTENT_MAX]
    return Reply(
        text=content if isinstance(content, str) else None,
        content=content if isinstance(content, bytes) else None,
        hidden={str(n): hashlib.sha256(p).digest() for n, p in result.hidden.items()},
        is_cut=bool(result.is_cut) or len(content) < len(result.content),
    )


def _spawn() -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [sys.executable, "-c", _START, *map(str, sys.path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        start_new_session=True,  # Ctrl-Z must not look like a slow renderer.
    )


def _send(stream: IO[bytes], message: bytes) -> None:
    stream.write(len(message).to_bytes(_LENGTH_BYTES) + message)
    stream.flush()


def _receive(stream: IO[bytes]) -> bytes:
    size = int.from_bytes(stream.read(_LENGTH_BYTES))
    if not size or len(message := stream.read(size)) < size:
        raise EOFError
    return message
