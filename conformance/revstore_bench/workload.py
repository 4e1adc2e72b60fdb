"""Workloads, defined in TOML."""

from __future__ import annotations

import tomllib
from collections.abc import Mapping, Sequence
from difflib import get_close_matches
from importlib import resources
from pathlib import Path
from typing import Any, Literal

import msgspec

from revstore.errors import UsageError

WRITES = frozenset({"put", "insert", "update", "take"})
"""Operations that create a revision."""
OPERATIONS = {
    "get": "read one key",
    "put": "overwrite one key, or `batch` keys in one transaction",
    "insert": "add one key, or `batch` keys in one transaction",
    "update": "read and write one key in one transaction",
    "range": "read `rows` keys in key order",
    "take": "read and delete the oldest key",
    "renew": "keep a lease alive",
    "compact": "delete the history",
}


class Workload(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A workload; all fields except for ``mix`` have defaults."""

    mix: dict[str, float]
    """Relative weight of each operation in ``OPERATIONS``."""
    name: str = ""
    title: str = ""
    """A short description."""
    keys: int = 20_000
    """Number of keys before the load starts."""
    key_bytes: int = 32
    value_bytes: int = 256
    choice: Literal["uniform", "zipfian", "latest"] = "uniform"
    """Distribution of the keys that are read and overwritten."""
    key_order: Literal["random", "time"] = "random"
    """Position of new keys: anywhere, or after all others."""
    batch: int = 1
    """Keys written per transaction by a put or an insert."""
    rows: int = 100
    """Keys read by a range."""
    clients: int = 16
    """Number of concurrent callers; embedded stores have one."""
    watchers: int = 0
    """Number of watchers of all keys during the load."""
    leases: int = 0
    held_range: bool = False
    """Keep a range over all keys open during the load."""
    cold: bool = False
    """Start with an empty page cache."""
    crash: bool = False
    """Kill the process first, so that opening the store includes recovery."""
    shrinks: bool = False
    """At the end, measure the space after deleting half of the keys."""
    decided_by: Literal["rate", "p50_us", "p99_us", "open_ms", "disk_mb"] = "rate"
    """The metric that determines the winner."""

    def __post_init__(self) -> None:
        unknown = set(self.mix) - set(OPERATIONS)
        if unknown:
            name = min(unknown)
            close = get_close_matches(name, OPERATIONS, n=1)
            hint = f"; did you mean {close[0]!r}?" if close else "."
            raise ValueError(
                f"unknown operation {name!r} in mix{hint} "
                f"Valid operations: {', '.join(OPERATIONS)}"
            )
        if not self.mix or min(self.mix.values()) < 0 or not sum(self.mix.values()):
            raise ValueError(
                "mix must have an operation with a weight above 0, and none below"
            )
        if min(self.keys, self.batch, self.rows, self.clients) < 1:
            raise ValueError("keys, batch, rows and clients must be at least 1")
        if self.key_bytes < 16 or self.value_bytes < 0:
            raise ValueError("key_bytes must be at least 16, value_bytes at least 0")
        if self.batch > min(100, self.keys):
            raise ValueError("batch must not exceed 100 or the number of keys")
        if "renew" in self.mix and not self.leases:
            raise ValueError("renew requires leases = N")

    @property
    def writes(self) -> bool:
        """True if an operation creates a revision."""
        return not WRITES.isdisjoint(self.mix)

    @property
    def is_embedded_only(self) -> bool:
        """True if the workload needs control over the store's process and files."""
        return self.cold or self.crash or self.held_range

    @property
    def keys_per_operation(self) -> int:
        """Number of keys that count for the throughput of an operation."""
        return self.batch if self.writes else 1


def built_in() -> dict[str, Workload]:
    """Return the built-in workloads, in file order."""
    text = (resources.files(__package__) / "workloads.toml").read_text()
    return {
        name: _convert({"name": name, **fields}, "workloads.toml")
        for name, fields in tomllib.loads(text).items()
    }


def find_workload(text: str) -> Workload:
    """Find a workload by name, or load it from a TOML file.

    Raises:
        UsageError: the workload is unknown, or its file is invalid.
    """
    path = Path(text)
    if path.suffix == ".toml":
        try:
            fields = tomllib.loads(path.read_text())
        except (OSError, ValueError) as exc:
            raise UsageError(f"cannot read the workload {text}: {exc}") from exc
        return _convert({"name": path.stem, **fields}, text)
    known = built_in()
    if text not in known:
        close = get_close_matches(text, known, n=1)
        hint = f"; did you mean {close[0]!r}?" if close else "."
        raise UsageError(
            f"unknown workload {text!r}{hint} Valid names: {', '.join(known)}, "
            "or the path of a .toml file"
        )
    return known[text]


def find_workloads(names: Sequence[str]) -> list[Workload]:
    """Find several workloads; without names, return all built-in ones."""
    return [find_workload(name) for name in names] or list(built_in().values())


def to_toml(workload: Workload) -> str:
    """Format a workload as TOML, without default values."""
    fields: Mapping[str, Any] = msgspec.to_builtins(workload)
    defaults = msgspec.to_builtins(Workload(mix={"get": 1}))
    lines = [
        f"{name} = {msgspec.json.encode(value).decode()}"
        for name, value in fields.items()
        if name not in ("mix", "name") and value != defaults[name]
    ]
    weights = [f"{name} = {weight:g}" for name, weight in workload.mix.items()]
    return "\n".join([*lines, "", "[mix]", *weights]) + "\n"


def _convert(fields: Mapping[str, Any], source: str) -> Workload:
    try:
        return msgspec.convert(fields, Workload)
    except msgspec.ValidationError as exc:
        raise UsageError(f"{source}, workload {fields['name']!r}: {exc}") from exc
