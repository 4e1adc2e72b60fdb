"""Converts between application values and stored bytes."""

from __future__ import annotations

from typing import Any, Generic, TypeVar

from msgspec.structs import replace

from revstore.errors import CodecError
from revstore.proto import kv_pb2
from revstore_library.store.codec_interface import Codec, check_codec
from revstore_library.store.values import (
    EventType,
    KeyValue,
    WatchEvent,
    make_pair,
    to_bytes,
)

T = TypeVar("T")


class Converter(Generic[T]):
    """Keeps values as bytes; ``CodecConverter`` uses a codec instead."""

    codec: Codec[T] | None = None

    def dump(self, value: Any) -> bytes:
        """Encode a value. Raises: UsageError, CodecError."""
        return value if type(value) is bytes else to_bytes(value, "value")

    def load(self, pair: KeyValue) -> KeyValue[T]:
        """Decode a pair's value. Raises: CodecError."""
        return pair  # type: ignore[return-value]  # T is bytes here

    def load_all(self, pairs: list[KeyValue | None]) -> list[KeyValue[T] | None]:
        """Apply ``load`` to each pair that exists."""
        if self.codec is None:
            return pairs  # type: ignore[return-value]  # T is bytes here
        return [None if pair is None else self.load(pair) for pair in pairs]

    def pair(self, pair: kv_pb2.KeyValue) -> KeyValue[T]:
        """Convert a pair from protobuf and decode its value. Raises: CodecError."""
        return self.load(make_pair(pair))

    def event(self, event: WatchEvent) -> WatchEvent[T]:
        """Decode an event's values. Raises: CodecError."""
        return event  # type: ignore[return-value]  # T is bytes here


BYTES: Converter[bytes] = Converter()


class CodecConverter(Converter[T]):
    """Encodes and decodes values with a codec."""

    def __init__(self, codec: Codec[T]) -> None:
        check_codec(codec)
        self.codec: Codec[T] = codec

    def dump(self, value: Any) -> bytes:
        try:
            return to_bytes(self.codec.encode(value), "codec's result")
        except Exception as exc:
            raise CodecError(f"{self.codec!r} cannot encode this value: {exc}") from exc

    def load(self, pair: KeyValue[Any]) -> KeyValue[T]:
        try:
            return replace(pair, value=self.codec.decode(pair.value))
        except Exception as exc:
            error = CodecError(
                f"{self.codec!r} cannot decode the value of {pair.key!r} at revision "
                f"{pair.mod_revision}: {exc}"
            )
            error.key, error.revision = pair.key, pair.mod_revision
            raise error from exc

    def event(self, event: WatchEvent[Any]) -> WatchEvent[T]:
        is_put = event.type is EventType.PUT
        kv = self.load(event.kv) if is_put else replace(event.kv, value=None)
        prev = None if event.prev is None else self.load(event.prev)
        return WatchEvent(event.type, kv, prev)
