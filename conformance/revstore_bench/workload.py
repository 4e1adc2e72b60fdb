"""Workloads, defined in TOML."""

from __future__ import annotations

import math
import os
import tomllib
from collections.abc import Collection, Mapping, Sequence
from difflib import get_close_matches
from importlib import resources
from pathlib import Path
from typing import Any, Literal

import msgspec

from revstore.common.quantities import parse_by_name
from revstore.common.text_files import parse_toml, read_text
from revstore.errors import ConfigError, UsageError

WRITES = frozenset({"put", "insert", "update", "take"})
"""Operations that create a revision."""
OPERATIONS = ("get", "put", "insert", "update", "range", "take", "renew", "compact")
"""Described in docs/benchmarks.md."""
LIMITS = {
    "keys": 100_000_000,
    "key_bytes": 64 << 10,
    "value_bytes": 10 << 20,
    "rows": 100_000_000,
    "range_keys": 100_000_000,
    "clients": 10_000,
    "watchers": 100_000,
    "leases": 10_000_000,
}
"""The largest numbers in a file. The generator's memory grows with most of them."""


class Workload(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A data set and a mix of operations to run on it."""

    mix: dict[str, float]
    """Relative weight of each operation in ``OPERATIONS``."""
    name: str = ""
    title: str = ""
    keys: int = 20_000
    """Initial number of keys."""
    key_bytes: int = 32
    value_bytes: int = 256
    choice: Literal["uniform", "zipfian", "latest"] = "uniform"
    """Distribution of the keys that are read and overwritten."""
    key_order: Literal["random", "time"] = "random"
    """Where new keys are inserted: at random, or at the end."""
    batch: int = 1
    """Keys written per transaction by a put or an insert."""
    rows: int = 100
    """Keys read per range query."""
    range_keys: int = 0
    """Keys in a range, which a server counts beyond ``rows``; 0 for all later keys."""
    clients: int = 16
    """Number of concurrent callers; embedded stores have one."""
    watchers: int = 0
    """Number of watchers, each watching all keys."""
    leases: int = 0
    held_range: bool = False
    """Keep a scan over all keys open while the workload runs."""
    cold: bool = False
    """Start with an empty page cache."""
    crash: bool = False
    """Kill the process first, so that opening the store includes recovery."""
    shrinks: bool = False
    """Also measure disk usage after deleting half the keys."""
    decided_by: Literal["rate", "p50_us", "p99_us", "open_ms", "disk_mb"] = "rate"
    """The metric that determines the winner."""

    def __post_init__(self) -> None:
        if unknown := set(self.mix) - set(OPERATIONS):
            raise ValueError(_unknown("operation", min(unknown), OPERATIONS))
        if not math.isfinite(sum(self.mix.values())):
            raise ValueError("the weights of mix must be ordinary numbers, such as 80")
        if not self.mix or min(self.mix.values()) < 0 or not sum(self.mix.values()):
            raise ValueError("mix needs a weight above 0, and no negative weights")
        if min(self.keys, self.batch, self.rows, self.clients) < 1:
            raise ValueError("keys, batch, rows and clients must be at least 1")
        if self.key_bytes < 16 or self.value_bytes < 0:
            raise ValueError("key_bytes must be at least 16, value_bytes at least 0")
        if self.batch > min(100, self.keys):
            raise ValueError("batch must not exceed 100 or the number of keys")
        if self.range_keys and self.range_keys < self.rows:
            raise ValueError("range_keys must be 0, or at least rows")
        if "renew" in self.mix and not self.leases:
            raise ValueError("renew requires leases = N")

    @property
    def writes(self) -> bool:
        return not WRITES.isdisjoint(self.mix)

    @property
    def is_embedded_only(self) -> bool:
        """True if the workload needs control over the store's process and files."""
        return self.cold or self.crash or self.held_range


def builtin_workloads(file: str = "workloads.toml") -> dict[str, Workload]:
    """Return the built-in workloads, in file order."""
    text = (resources.files(__package__) / file).read_text()
    return {
        name: _convert({"name": name, **fields}, file)
        for name, fields in tomllib.loads(text).items()
    }


def find_workload(text: str, known: Mapping[str, Workload] | None = None) -> Workload:
    """Look up a built-in or ``known`` workload, or load one from a TOML file."""
    path = Path(text)
    if path.suffix.lower() == ".toml":
        try:
            fields = parse_toml(read_text(path, comments=True), text)
        except ConfigError as exc:
            raise UsageError(f"cannot read workload: {exc}") from exc
        # Results are UTF-8, and a file's name need not be.
        name = os.fsencode(path.stem).decode(errors="replace")
        return _convert({"name": name, **fields}, text)
    known = known or builtin_workloads()
    names = {name.lower(): name for name in known}
    if text.lower() not in names:
        raise UsageError(f"{_unknown('workload', text, known)}, or a .toml file")
    return known[names[text.lower()]]


def find_workloads(names: Sequence[str]) -> list[Workload]:
    """Look up workloads, defaulting to all the built-in ones."""
    named = [find_workload(name) for name in dict.fromkeys(names)]
    return named or list(builtin_workloads().values())


def to_toml(workload: Workload) -> str:
    """Format a workload as TOML, omitting default values."""
    fields: Mapping[str, Any] = msgspec.to_builtins(workload)
    defaults = msgspec.to_builtins(Workload(mix={"get": 1}))
    lines = [
        f"{name} = {msgspec.json.encode(value).decode()}"
        for name, value in fields.items()
        if name not in ("mix", "name") and value != defaults[name]
    ]
    weights = [f"{name} = {weight:g}" for name, weight in workload.mix.items()]
    return "\n".join([*lines, "", "[mix]", *weights]) + "\n"


def _unknown(kind: str, name: str, valid: Collection[str]) -> str:
    matches = get_close_matches(name, valid, n=1)
    hint = f"; did you mean {matches[0]!r}?" if matches else "."
    return f"unknown {kind} {name!r}{hint} Valid names: {', '.join(valid)}"


def _normalize(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Fold the spellings of keys and choices, and parse sizes such as "4KiB"."""
    types = {field.name: field.type for field in msgspec.structs.fields(Workload)}
    normal: dict[str, Any] = {}
    for key, value in fields.items():
        name = key.lower().replace("-", "_")
        if name in normal and name != "name":
            raise ValueError(f"{name} is set twice")
        if isinstance(value, dict):
            normal[name] = _normalize(value)
        elif isinstance(value, str) and name in OPERATIONS:
            normal[name] = float(value)
        elif not isinstance(value, str) or types.get(name, str) is str:
            normal[name] = value
        elif types[name] is int:
            normal[name] = parse_by_name(name, value)
        else:
            normal[name] = value.strip().lower()
    return normal


def _convert(fields: Mapping[str, Any], source: str) -> Workload:
    try:
        workload = msgspec.convert(_normalize(fields), Workload)
        for name, limit in LIMITS.items():
            if not 0 <= getattr(workload, name) <= limit:
                raise ValueError(f"{name} must not be negative, or above {limit:,}")
    except (msgspec.ValidationError, ValueError) as exc:
        raise UsageError(f"{source}, workload {fields['name']!r}: {exc}") from exc
    return workload
