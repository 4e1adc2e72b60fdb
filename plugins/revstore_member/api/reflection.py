"""gRPC server reflection, so that tools like grpcurl work without .proto files."""

from __future__ import annotations

import importlib
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any

from revstore.common.extras import install_hint
from revstore.errors import ApiError, ConfigError
from revstore.interfaces.transport import Method, MethodKind, Stream, StreamHandler
from revstore.interfaces.transport_tools import services_of
from revstore.proto._pool import POOL
from revstore_member.state.requests import parse

PATHS = tuple(
    f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"
    for version in ("v1", "v1alpha")
)
"""Both versions use the same messages."""


def methods(paths: Iterable[str]) -> list[Method]:
    """Build a reflection service that describes the methods in ``paths``."""
    try:
        package: Any = importlib.import_module("grpc_reflection.v1alpha.reflection")
        messages: Any = importlib.import_module(
            "grpc_reflection.v1alpha.reflection_pb2"
        )
    except ImportError as exc:
        raise ConfigError(
            "grpc-reflection requires the grpcio-reflection package; run: "
            + install_hint("reflection")
        ) from exc
    servicer = package.ReflectionServicer(services_of([*paths, *PATHS]), POOL)
    stream = partial(_Reflection, servicer, messages.ServerReflectionRequest.FromString)
    return [Method(path, MethodKind.BIDI_STREAM, stream=stream) for path in PATHS]


@dataclass(eq=False)
class _Reflection(StreamHandler):
    servicer: Any
    parser: Any
    stream: Stream

    def on_message(self, message: bytes) -> None:
        try:
            request = parse(self.parser, message)
        except ApiError as error:
            self.stream.fail(error)
            return
        for response in self.servicer.ServerReflectionInfo([request], None):
            self.stream.send(response.SerializeToString())

    def on_half_close(self) -> None:
        self.stream.finish()
