"""A store's layers, combined into one, and the record that a directory keeps of them.

The record has a *sample* of each form in which a layer has written to the directory: a
known text, encoded. If a sample does not decode, the options are wrong. If all of them
do, a value that does not decode is damaged.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from revstore.errors import ConfigError, CorruptionError, StorageError
from revstore.interfaces.layer import Layer

Record = Sequence[Mapping[str, Any]]
"""For each layer in order, its ``name`` and its ``samples`` in hex by their form."""

_SAMPLE = b"revstore checks its layers with this text. " * 2
_SAMPLE_PLACE = b"sample"


class Layers(Layer):
    """Encodes with each layer in order, and decodes in reverse.

    Whatever a plugin raises, both methods raise only StorageError and its subclasses.
    """

    def __init__(self, layers: Mapping[str, Layer]) -> None:
        self.names = list(layers)
        self._layers = dict(layers)
        self._encoders = [(name, layer.encode) for name, layer in layers.items()]
        self._decoders = [(name, layers[name].decode) for name in reversed(self.names)]

    def encode(self, value: bytes, place: bytes) -> bytes:
        for name, encode in self._encoders:
            try:
                value = encode(value, place)
            except Exception as exc:
                raise _failure(name, exc) from exc
        return value

    def decode(self, stored: bytes, place: bytes) -> bytes:
        for name, decode in self._decoders:
            try:
                stored = decode(stored, place)
            except CorruptionError as exc:
                what = repr(place[:80])[1:]
                text = f"layer {name!r} rejects the value at {what}: {exc}"
                raise CorruptionError(text) from exc
            except Exception as exc:
                raise _failure(name, exc) from exc
        return stored

    def describe(self) -> str:
        """Return the names with their current forms, as in "encrypt (key 1cd5a31d)"."""
        return ", ".join(
            f"{name} ({layer.form})" if layer.form else name
            for name, layer in self._layers.items()
        )

    def record(self, earlier: Record = ()) -> Record:
        """Return ``earlier``, which has the same names, with the current forms added."""
        known = {layer["name"]: layer["samples"] for layer in earlier}
        return [
            {"name": name, "samples": self._with_sample(name, known.get(name, {}))}
            for name in self.names
        ]

    def is_uniform(self, record: Record) -> bool:
        """Return whether a directory has these layers, and only their current forms."""
        current = [(name, [layer.form]) for name, layer in self._layers.items()]
        return current == [(layer["name"], list(layer["samples"])) for layer in record]

    def check_samples(self, record: Record, subject: str) -> None:
        """Raise ConfigError unless every form of a record with these names is readable."""
        for layer in record:
            name = layer["name"]
            for form, sample in layer["samples"].items():
                if problem := self._try_sample(name, bytes.fromhex(sample)):
                    raise ConfigError(
                        f"layer {name!r} cannot read {subject}: {problem}. Nothing was "
                        "changed; give the layer the options that the data was written "
                        "with" + (f" ({form})" if form else "")
                    )

    def _with_sample(self, name: str, samples: Mapping[str, str]) -> dict[str, str]:
        layer = self._layers[name]
        if layer.form in samples:
            return dict(samples)
        sample = Layers({name: layer}).encode(_SAMPLE, _SAMPLE_PLACE)
        if problem := self._try_sample(name, sample):
            raise StorageError(f"layer {name!r} cannot read what it writes: {problem}")
        return {**samples, layer.form: sample.hex()}

    def _try_sample(self, name: str, sample: bytes) -> str:
        try:
            value = self._layers[name].decode(sample, _SAMPLE_PLACE)
        except Exception as exc:
            return f"{exc}" or repr(exc)
        return "" if value == _SAMPLE else "it decodes to other bytes"


def _failure(name: str, exc: Exception) -> StorageError:
    """The exception's text is left out unless it is ours, since it may quote a value."""
    reason = f"{exc}" if isinstance(exc, StorageError) else type(exc).__name__
    return StorageError(f"layer {name!r} failed: {reason}")
