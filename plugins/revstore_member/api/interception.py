"""The place behind the gate where components can step in while the member runs."""

from __future__ import annotations

from collections.abc import Iterable

from revstore.interfaces.transport import (
    BatchFunction,
    Call,
    Method,
    Stream,
    StreamFunction,
    StreamHandler,
    UnaryFunction,
)
from revstore_member.replica.components import Component


class Target:
    """The functions that serve a method now.

    Transports keep the functions that they were given, so the gate reads these for each
    call. Without interceptors they are the service's own, and no frame is added.
    """

    __slots__ = ("batch", "method", "stream", "unary")

    # Each is set only if the method has it.
    unary: UnaryFunction
    batch: BatchFunction
    stream: StreamFunction

    def __init__(self, method: Method, components: Iterable[Component]) -> None:
        self.method = method
        self.update(components)

    def update(self, components: Iterable[Component]) -> None:
        """Ask the components for their interceptors again."""
        served = self.method
        for component in components:
            served = component.intercept(served)
        if served.unary is not None:
            self.unary = served.unary
        if served.batch is not None:
            self.batch = served.batch
        if served.stream is not None:
            self.stream = served.stream

    def without_gate(self) -> Method:
        """Return the method for calls that are nested in another."""

        def unary(call: Call, message: bytes) -> None:
            self.unary(call, message)

        def stream(stream: Stream) -> StreamHandler:
            return self.stream(stream)

        method = self.method
        if method.unary is not None:
            return Method(method.path, method.kind, unary=unary)
        return Method(method.path, method.kind, stream=stream)
