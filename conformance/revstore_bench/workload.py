"""Workloads, defined in TOML."""

from __future__ import annotations

import os
import tomllib
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from difflib import get_close_matches
from importlib import resources
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import msgspec
from msgspec.structs import replace

from revstore.common.quantities import parse_by_name
from revstore.common.text_files import parse_toml, read_text
from revstore.errors import ConfigError, UsageError
from revstore_bench.spread import (
    Spread,
    blend,
    check_spread,
    check_weights,
    largest,
    mean,
    parse_spread,
    parse_weight,
    smallest,
)

READS = ("get", "range", "count")
WRITES = ("put", "insert", "update", "txn", "take", "delete")
"""Operations that create a revision."""
LEASE_OPERATIONS = ("renew", "grant", "revoke")
OPERATIONS = (*READS, *WRITES, *LEASE_OPERATIONS, "compact")
"""Described in docs/reference/benchmarks.md."""
STORING = ("put", "insert", "update", "txn")
BATCHED = ("put", "insert", "txn", "delete")
BATCH_MAX = 100
PREFIXES_MAX = 16
SPREADS = ("key_bytes", "value_bytes", "batch", "reads", "rows")
SHARES = ("compresses_to", "misses", "leased", "hot_keys", "hot_calls")
SKEW_MAX = 5
DATA_FIELDS = (
    "keys",
    "key_bytes",
    "value_bytes",
    "compresses_to",
    "key_order",
    "leases",
    "leased",
)
"""The fields that determine what a store holds."""
POPULARITY_FIELDS = ("choice", "skew", "hot_keys", "hot_calls")
WRITTEN_FIELDS = ("value_bytes", "compresses_to", "leased", *POPULARITY_FIELDS)
"""The fields in which writes can differ from the stored data and from reads."""
PREFIX_FIELDS = (
    "keys",
    "key_bytes",
    "key_order",
    *WRITTEN_FIELDS,
    "written",
    "misses",
    "batch",
    "batches",
    "reads",
    "rows",
    "range_keys",
    "mix",
)
"""The fields that each prefix has for itself. The others are those of the store."""
LIMITS = {
    "keys": 10_000_000_000,
    "key_bytes": 64 << 10,
    "value_bytes": 10 << 20,
    "rows": 100_000_000,
    "range_keys": 100_000_000,
    "clients": 10_000,
    "watchers": 100_000,
    "leases": 10_000_000,
}
"""The largest numbers in a file."""
SWEEP = (
    "writes-0",
    "writes-1",
    "writes-5",
    "writes-20",
    "writes-50",
    "writes-100",
    "ranges",
    "cold",
    "small-cache",
    "small-cache-writes",
    "crash",
    "kubernetes",
    "long-reader",  # Last on its store, which it leaves with all its history.
    "large-values",
)
"""The sweep's workloads, in the order in which they run."""
SWEEP_ONLY = frozenset(SWEEP) - {"cold", "crash", "kubernetes", "long-reader"}
"""The workloads that other commands run only by name."""


class Workload(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A data set and a mix of operations to run on it."""

    mix: dict[str, float]
    """Relative weight of each operation in ``OPERATIONS``."""
    name: str = ""
    title: str = ""
    notes: tuple[str, ...] = ()
    """Sentences for the reader, such as what a recording had to assume."""
    runs_as: Literal["", "embedded", "server", "cluster"] = ""
    """The way in which the real store runs, and so the default for advice."""
    runs_on: str = ""
    """The backend that the real store uses."""
    keys: int = 20_000
    """Initial number of keys."""
    key_bytes: Spread = 32
    value_bytes: Spread = 256
    compresses_to: float = 0.5
    """Share of its size that a compressed value keeps."""
    choice: Literal["uniform", "zipfian", "scrambled", "latest", "hotspot"] = "uniform"
    """Distribution of the keys that are read and overwritten."""
    skew: float = 0.99
    """Exponent of the Zipf distribution behind zipfian, scrambled and latest."""
    hot_keys: float = 0.2
    """Share of the keys in a hotspot."""
    hot_calls: float = 0.8
    """Share of the calls that go to a hotspot."""
    misses: float = 0.0
    """Share of the gets that find no key."""
    key_order: Literal["random", "time"] = "random"
    """Where new keys are inserted: at random, or at the end."""
    batch: Spread = 1
    """Keys written per transaction by a put, an insert, a txn or a delete."""
    batches: dict[str, Spread] = {}
    """Replaces ``batch`` for some of those operations."""
    reads: Spread = 1
    """Keys read by a txn."""
    rows: Spread = 100
    """Keys read per range query."""
    range_keys: int = 0
    """Keys in a range, which a server counts beyond ``rows``; 0 for all later keys."""
    clients: int = 16
    """Number of concurrent callers; embedded stores have one."""
    watchers: int = 0
    """Number of watchers, each watching all keys."""
    leases: int = 0
    leased: float = 0.0
    """Share of the keys that are attached to one of the leases."""
    held_range: bool = False
    """Keep a scan over all keys open while the workload runs."""
    cold: bool = False
    """Start with an empty page cache."""
    small_cache: bool = False
    """Limit the store's caches to a quarter of its data."""
    crash: bool = False
    """Kill the process first, so that opening the store includes recovery."""
    shrinks: bool = False
    """Also measure disk usage after deleting half the keys."""
    decided_by: Literal["rate", "p50_us", "p99_us", "open_ms", "disk_mb"] = "rate"
    """The metric that determines the winner."""
    written: dict[str, Any] = {}
    """Replaces some of the ``WRITTEN_FIELDS`` for writes."""
    prefixes: tuple[Workload, ...] = ()
    """Sets of keys with their own data and calls; see ``with_prefixes``."""

    def __post_init__(self) -> None:
        if unknown := set(self.mix) - set(OPERATIONS):
            raise ValueError(_unknown("operation", min(unknown), OPERATIONS))
        check_weights("mix", self.mix.values())
        self._check_sizes()
        for name in SHARES:
            if not 0 <= getattr(self, name) <= 1:
                raise ValueError(f'{name} is a share from 0 to 1, such as 0.2 or "20%"')
        if not 0 < self.skew <= SKEW_MAX:
            raise ValueError(f"skew must be above 0, and at most {SKEW_MAX}")
        if ("renew" in self.mix or self.leased) and not self.leases:
            raise ValueError("renew and leased require leases = N")
        if unknown := set(self.written) - set(WRITTEN_FIELDS):
            raise ValueError(_unknown("field of written", min(unknown), WRITTEN_FIELDS))

    def _check_sizes(self) -> None:
        for name in SPREADS:
            check_spread(name, getattr(self, name))
        for name in ("keys", "batch", "reads", "rows", "clients"):
            if smallest(getattr(self, name)) < 1:
                raise ValueError(f"{name} must be at least 1")
        if smallest(self.key_bytes) < 16 or smallest(self.value_bytes) < 0:
            raise ValueError("key_bytes must be at least 16, value_bytes at least 0")
        for kind, batch in self.batches.items():
            if kind not in BATCHED:
                raise ValueError(_unknown("operation in batches", kind, BATCHED))
            check_spread("batches", batch)
            if smallest(batch) < 1:
                raise ValueError("batches must be at least 1")
        if self.batch_max > min(BATCH_MAX, self.keys):
            raise ValueError(f"batch must not exceed {BATCH_MAX} or the number of keys")
        # By default, a server allows 128 operations in a transaction.
        txn_operations = largest(self.batch_of("txn")) + largest(self.reads)
        if "txn" in self.mix and txn_operations > 128:
            raise ValueError("batch and reads must not add up to more than 128")
        if self.range_keys and self.range_keys < smallest(self.rows):
            raise ValueError("range_keys must be 0, or at least rows")

    def uses(self, *kinds: str) -> bool:
        """Return True if any of these operations has a weight."""
        return any(map(self.mix.get, kinds))

    @property
    def key_sets(self) -> tuple[Workload, ...]:
        """The prefixes, or the workload itself if it has none."""
        return self.prefixes or (self,)

    @property
    def for_writes(self) -> Workload:
        """The workload with the fields that apply to its writes."""
        fields = self.written
        if "choice" in fields:  # The parameters of another choice do not carry over.
            fields = {name: DEFAULTS[name] for name in POPULARITY_FIELDS} | fields
        return replace(self, written={}, **fields)

    def batch_of(self, kind: str) -> Spread:
        return self.batches.get(kind, self.batch) if kind in BATCHED else 1

    @property
    def batch_max(self) -> int:
        return max(map(largest, (self.batch, *self.batches.values())))

    def weight_in_keys(self, *kinds: str) -> float:
        """Return the weight of these operations, times the keys in their batches."""
        return sum(
            each.mix.get(kind, 0) * mean(each.batch_of(kind))
            for each in self.key_sets
            for kind in kinds
        )

    @property
    def stored_bytes_per_call(self) -> float:
        """The size of the keys and values that the average call writes."""
        size = sum(
            each.weight_in_keys(*STORING) * each.for_writes.pair_bytes
            for each in self.key_sets
        )
        return size / sum(self.mix.values())

    @property
    def has_leased_keys(self) -> bool:
        return any(each.leased or each.for_writes.leased for each in self.key_sets)

    @property
    def writes(self) -> bool:
        return self.uses(*WRITES, "grant", "revoke")

    @property
    def is_repeatable(self) -> bool:
        """True if the same calls can run again. Writes would repeat their values."""
        return not (self.writes or self.uses("compact"))

    @property
    def is_embedded_only(self) -> bool:
        """True if the workload needs control over the store's process and files."""
        return self.cold or self.crash or self.held_range or self.small_cache

    @property
    def pair_bytes(self) -> float:
        """The mean size of a key and its value."""
        return mean(self.key_bytes) + mean(self.value_bytes)

    @property
    def size_bytes(self) -> int:
        """The size of the initial keys and values."""
        return round(self.keys * self.pair_bytes)

    @property
    def data(self) -> str:
        """A description of the initial data; equal for workloads that can share it."""
        fields = [getattr(each, name) for each in self.key_sets for name in DATA_FIELDS]
        # Writes of another kind leave other data behind.
        return repr([fields, [each.written for each in self.key_sets]])

    @property
    def keys_min(self) -> int:
        """The fewest keys with which the calls find theirs, in any order of arrival."""
        if not self.uses("take", "delete"):
            return self.batch_max
        # Half of the keys always stay, and must outnumber those of unfinished calls.
        return 4 * self.clients * self.batch_max

    def resized(self, size_bytes: int) -> Workload:
        """Return the workload with the number of keys that gives this much data."""
        keys = int(size_bytes // self.pair_bytes)
        if keys < self.batch_max:
            raise UsageError(
                f"workload {self.name} needs a larger --size for its values"
            )
        return self.with_keys(keys)

    def with_keys(self, keys: int) -> Workload:
        """Return the workload with about this many keys. Prefixes keep their shares."""
        if not self.prefixes:
            return replace(self, keys=keys)
        scaled = []
        for prefix in self.prefixes:
            fewest = min(prefix.keys, prefix.keys_min)
            share = round(prefix.keys * keys / self.keys)
            scaled.append(replace(prefix, keys=max(share, fewest)))
        return self.with_prefixes(scaled)

    def with_mix(self, mix: dict[str, float]) -> Workload:
        """Return other calls on the same data. Each key of a prefix gets its share."""
        if not self.prefixes:
            return replace(self, mix=mix)
        return self.with_prefixes(
            [
                replace(each, mix={kind: mix[kind] * each.keys for kind in mix})
                for each in self.prefixes
            ]
        )

    def with_prefixes(self, prefixes: Sequence[Workload]) -> Workload:
        """Return the workload with these prefixes, and with their totals as its fields.

        The prefixes share the store's leases and clients.
        """
        shared = {"leases": self.leases, "clients": self.clients}
        mix: Counter[str] = Counter()
        for prefix in prefixes:
            mix.update(prefix.mix)
        keys = sum(prefix.keys for prefix in prefixes)
        batches = [
            (each.batch_of(kind), each.mix.get(kind, 0))
            for each in prefixes
            for kind in BATCHED
        ]
        totals = {
            "mix": dict(mix),
            "keys": keys,
            "key_bytes": blend([(each.key_bytes, each.keys) for each in prefixes]),
            "value_bytes": blend([(each.value_bytes, each.keys) for each in prefixes]),
            "leased": sum(each.leased * each.keys for each in prefixes) / keys,
            "batch": blend(batches) if any(weight for _, weight in batches) else 1,
        }
        fields = {name: DEFAULTS[name] for name in PREFIX_FIELDS} | totals
        own = tuple(replace(prefix, **shared) for prefix in prefixes)
        return replace(self, prefixes=own, **fields)

    def only(self, prefix: Workload) -> Workload:
        """Return the workload of a store that has nothing but one of the prefixes."""
        fields = {name: getattr(prefix, name) for name in PREFIX_FIELDS}
        needs_leases = prefix.has_leased_keys or "renew" in prefix.mix
        leases = self.leases if needs_leases else 0
        return replace(self, prefixes=(), leases=leases, **fields)


FIELD_TYPES = {field.name: field.type for field in msgspec.structs.fields(Workload)}
DEFAULTS = msgspec.structs.asdict(Workload(mix={"get": 1}))


def builtin_workloads() -> dict[str, Workload]:
    """Return the built-in workloads, in file order."""
    file = "workloads.toml"
    text = (resources.files(__package__) / file).read_text()
    return {
        name: _convert({"name": name, **fields}, file)
        for name, fields in tomllib.loads(text).items()
    }


def find_workload(text: str) -> Workload:
    """Look up a built-in workload, or load one from a TOML file."""
    path = Path(text)
    if path.suffix.lower() == ".toml":
        try:
            fields = parse_toml(read_text(path, comments=True), text)
        except ConfigError as exc:
            raise UsageError(f"cannot read workload: {exc}") from exc
        # Results are UTF-8, and a file's name need not be.
        name = os.fsencode(path.stem).decode(errors="replace")
        return _convert({"name": name, **fields}, text)
    known = builtin_workloads()
    names = {name.lower(): name for name in known}
    if text.lower() not in names:
        raise UsageError(f"{_unknown('workload', text, known)}, or a .toml file")
    return known[names[text.lower()]]


def find_workloads(names: Sequence[str]) -> list[Workload]:
    """Look up workloads, defaulting to the built-in ones that are not the sweep's."""
    named = [find_workload(name) for name in dict.fromkeys(names)]
    return named or [
        w for w in builtin_workloads().values() if w.name not in SWEEP_ONLY
    ]


def parse_workload(text: str) -> Workload:
    """Read what ``to_toml`` wrote."""
    return _convert({"name": "", **tomllib.loads(text)}, "the results")


def to_toml(workload: Workload) -> str:
    """Format a workload as TOML, omitting default values."""
    if not workload.prefixes:
        weights = [f"{name} = {_format(each)}" for name, each in workload.mix.items()]
        lines = [*_lines(workload, FIELD_TYPES), "", "[mix]", *weights]
        return "\n".join(lines) + "\n"
    own = [name for name in FIELD_TYPES if name not in PREFIX_FIELDS]
    lines = _lines(workload, own)
    for prefix in workload.prefixes:
        lines += ["", "[[prefixes]]", *_lines(prefix, ("title", *PREFIX_FIELDS))]
        lines.append(f"mix = {_format(prefix.mix)}")
    return "\n".join(lines) + "\n"


def _lines(workload: Workload, names: Collection[str]) -> list[str]:
    return [
        f"{name} = {_format(value)}"
        for name in names
        if name not in ("mix", "name", "prefixes")
        and (value := getattr(workload, name)) != DEFAULTS[name]
    ]


def _format(value: object) -> str:
    if isinstance(value, dict):
        items = (f"{name} = {_format(item)}" for name, item in value.items())
        return f"{{ {', '.join(items)} }}"
    if isinstance(value, list | tuple):
        return "[\n" + "".join(f"    {_format(item)},\n" for item in value) + "]"
    if isinstance(value, float):
        return f"{value:.12g}"
    # TOML's strings are JSON's, except that DEL needs an escape.
    return msgspec.json.encode(value).decode().replace("\x7f", "\\u007f")


def _unknown(kind: str, name: str, valid: Collection[str]) -> str:
    matches = get_close_matches(name, valid, n=1)
    hint = f"; did you mean {matches[0]!r}?" if matches else "."
    return f"unknown {kind} {name!r}{hint} Valid names: {', '.join(valid)}"


def _normalize(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Fold the spellings of keys and choices, and parse sizes such as "4KiB"."""
    normal: dict[str, Any] = {}
    for name, value in _fold_keys(fields).items():
        if name not in FIELD_TYPES:
            raise ValueError(_unknown("field", name, FIELD_TYPES))
        if name == "mix" and isinstance(value, dict):
            normal[name] = _normalize_mix(value)
        elif name == "written" and isinstance(value, dict):
            normal[name] = _normalize(value)
        elif name == "batches" and isinstance(value, dict):
            normal[name] = _normalize_batches(value)
        elif name in SPREADS and isinstance(value, str | dict):
            normal[name] = parse_spread(name, value)
        else:
            normal[name] = _parse_text(name, value) if isinstance(value, str) else value
    return normal


def _fold_keys(table: Mapping[str, Any]) -> dict[str, Any]:
    folded = {}
    for key, value in table.items():
        name = key.lower().replace("-", "_")
        if name in folded and name != "name":
            raise ValueError(f"{name} is set twice")
        folded[name] = value
    return folded


def _normalize_mix(table: Mapping[str, Any]) -> dict[str, Any]:
    weights = _fold_keys(table)
    if misplaced := weights.keys() & FIELD_TYPES:
        raise ValueError(f"{min(misplaced)} is no operation; move it above [mix]")
    return {kind: parse_weight("mix", weight) for kind, weight in weights.items()}


def _normalize_batches(table: Mapping[str, Any]) -> dict[str, Any]:
    return {
        kind: parse_spread("batch", batch) if isinstance(batch, str | dict) else batch
        for kind, batch in _fold_keys(table).items()
    }


def _parse_text(name: str, text: str) -> object:
    kind = FIELD_TYPES[name]
    if name == "notes":
        return [text]
    if kind is int:
        return parse_by_name(name, text)
    if kind is float:
        return parse_weight(name, text) / (100 if "%" in text else 1)
    word = text.strip().lower()
    if get_origin(kind) is Literal and word not in get_args(kind):
        raise ValueError(_unknown(name, text, list(filter(None, get_args(kind)))))
    return text if kind is str and name != "runs_on" else word


def _convert(fields: Mapping[str, Any], source: str) -> Workload:
    try:
        normal = _normalize(fields)
        return _build_prefixed(normal) if "prefixes" in normal else _build(normal)
    except (msgspec.ValidationError, ValueError) as exc:
        raise UsageError(f"{source}, workload {fields['name']!r}: {exc}") from exc


def _build(fields: Mapping[str, Any]) -> Workload:
    workload = msgspec.convert(fields, Workload)
    # The values of ``written`` have no types of their own.
    msgspec.convert({**fields, **workload.written}, Workload)
    for load in workload, workload.for_writes:
        _check_limits(load)
        _check_choice(load)
    return workload


def _build_prefixed(fields: dict[str, Any]) -> Workload:
    tables = msgspec.convert(fields.pop("prefixes"), list[dict[str, Any]])
    if not 1 <= len(tables) <= PREFIXES_MAX:
        raise ValueError(f"give 1 to {PREFIXES_MAX} tables named [[prefixes]]")
    if misplaced := fields.keys() & PREFIX_FIELDS:
        raise ValueError(f"move {min(misplaced)} into each of the [[prefixes]]")
    store = _build({**fields, "mix": {"get": 1}})
    prefixes = []
    for number, table in enumerate(tables, 1):
        try:
            own = _normalize(table)
            if misplaced := own.keys() - {"title", *PREFIX_FIELDS}:
                raise ValueError(f"move {min(misplaced)} above the first [[prefixes]]")
            prefixes.append(_build({**own, "leases": store.leases}))
        except (msgspec.ValidationError, ValueError) as exc:
            raise ValueError(f"prefix {number}: {exc}") from exc
    workload = store.with_prefixes(prefixes)
    _check_limits(workload)
    return workload


def _check_limits(load: Workload) -> None:
    for name, limit in LIMITS.items():
        if not 0 <= largest(getattr(load, name)) <= limit:
            raise ValueError(f"{name} must not be negative, or above {limit:,}")


def _check_choice(load: Workload) -> None:
    """Refuse parameters that the chosen distribution would ignore."""
    usual = Workload(mix=load.mix, leases=load.leases)
    has_hotspot = (load.hot_keys, load.hot_calls) != (usual.hot_keys, usual.hot_calls)
    if has_hotspot and load.choice != "hotspot":
        raise ValueError('hot_keys and hot_calls require choice = "hotspot"')
    if load.skew != usual.skew and load.choice in ("uniform", "hotspot"):
        raise ValueError('skew requires choice = "zipfian", "scrambled" or "latest"')
