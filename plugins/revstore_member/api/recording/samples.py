"""The messages of a recording, and how effects turn into them.

Invariant: of a key or a value, a message has only sizes, a key's 32-bit checksum,
and its prefix.
Both sides ignore unknown fields, so a new field needs a default.
"""

from __future__ import annotations

import re
import zlib
from collections import deque
from random import Random

import msgspec

from revstore.errors import ApiError
from revstore.proto import kv_pb2
from revstore.types import Event
from revstore_member.api.recording.effects import Effect
from revstore_member.replica.replica import Replica
from revstore_member.state.mvcc.reads.key_count import count_keys

BLOCK_BYTES = 4096
"""Engines compress values together with their neighbors, in blocks of about this size."""
BLOCKS_MAX = 4
"""A larger value is judged by this many blocks, at even distances."""
NEIGHBORS_MAX = 64
PARENTS_MAX = 1024
WATCHED_RANGES_MAX = 10_000
PREFIX_LEVELS_MAX = 6
PREFIX_BYTES_MAX = 128
PREFIX_SAMPLES_MIN = 16
"""Fewer samples say too little about a prefix to set it apart."""
_LEVEL = re.compile(rb"[/:._|-]*[^/:._|-]+[/:._|-]")

Prefix = tuple[bytes, ...]
"""The levels of a prefix, such as ``(b"/registry/", b"pods/")``."""


class StoreFacts(msgspec.Struct, kw_only=True, omit_defaults=True):
    """A store's size and its counters, at one moment."""

    revision: int = 0
    keys: int = 0
    leases: int = 0
    renewals: int = 0
    ended_leases: int = 0
    backend: str = ""


class KeyFacts(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The facts about a written key that no response contains."""

    created: int = 0
    watchers: int = 0


class CallSample(msgspec.Struct, kw_only=True, omit_defaults=True, gc=False):
    """An effect that stands for ``weight`` like it. Fields are as in ``Effect``."""

    kind: str
    """An effect's kind, "insert" for a put of a new key, or "other"."""
    weight: float
    seconds: float = 0.0
    keys: int = 0
    reads: int = 0
    counted: int = 0
    unparsed_bytes: int = 0
    """The size of a range's response, if its keys were not counted."""
    key_bytes: int = 0
    prefix: Prefix = ()
    checksum: int | None = None
    """Tells if two samples have the same key."""
    ascends: bool | None = None
    """True if a new or deleted key sorts after the one in the previous such sample."""
    created: int = 0
    is_miss: bool = False
    is_leased: bool = False
    watchers: int = 0
    value_bytes: int | None = None
    compresses_to: float = 1.0


class MemberSamples(msgspec.Struct, kw_only=True):
    """The samples since a member's last report, and the state of its store."""

    samples: list[CallSample]
    store: StoreFacts


def prefix_levels(key: bytes) -> Prefix:
    """Return a key up to its last separator, as far as a recording looks."""
    levels: list[bytes] = []
    end = 0
    while len(levels) < PREFIX_LEVELS_MAX:
        if not (level := _LEVEL.match(key, end, PREFIX_BYTES_MAX)):
            break
        levels.append(level[0])
        end = level.end()
    return tuple(levels)


def lineage(prefix: Prefix) -> list[Prefix]:
    """Return a prefix's first level, its first two levels, and so on up to itself."""
    return [prefix[: length + 1] for length in range(len(prefix))]


def store_facts(replica: Replica) -> StoreFacts:
    return StoreFacts(
        revision=replica.store.revision,
        keys=count_keys(replica.store.layers) or 0,
        leases=len(replica.lessor),
        renewals=replica.lessor.counts.renewed,
        ended_leases=replica.lessor.counts.revoked,
        backend=replica.settings.backend.name,
    )


def key_facts(replica: Replica, key: bytes, revision: int) -> KeyFacts:
    """Look up a key that was written at a revision. Raises: StorageError."""
    try:
        row = replica.store.get(key, revision)
    except ApiError:  # The revision is compacted, but the key is probably unchanged.
        row = replica.store.get(key)
    event = Event(revision, 0, key, b"", deleted=row is None)
    matches = replica.hub.watchers.live.match([event], WATCHED_RANGES_MAX)
    if matches is None:
        watchers = WATCHED_RANGES_MAX
    else:
        watchers = sum(len(selection.watchers) for selection in matches)
    created = kv_pb2.KeyValue.FromString(row).create_revision if row else 0
    return KeyFacts(created=created, watchers=watchers)


class Describer:
    """Turns effects into samples. It compares each with the last few keys and values."""

    def __init__(self) -> None:
        self.random = Random(0)
        self._last_keys: dict[tuple[str, bytes | None], bytes] = {}
        self._neighbors: deque[tuple[bytes, bytes]] = deque(maxlen=NEIGHBORS_MAX)

    def describe(
        self, effect: Effect, weight: float, facts: KeyFacts | None = None
    ) -> CallSample:
        """Return an effect's sample. A write needs its key's ``facts``."""
        facts = facts or KeyFacts(created=effect.created)
        is_new = effect.kind == "put" and 0 < facts.created == effect.revision
        sample = CallSample(
            kind="insert" if is_new else effect.kind,
            weight=weight,
            keys=effect.keys,
            reads=effect.reads,
            counted=effect.counted,
            prefix=prefix_levels(effect.key or effect.near),
            created=facts.created,
            is_leased=effect.is_leased,
            watchers=facts.watchers,
        )
        if effect.key:
            sample.key_bytes = len(effect.key)
            sample.checksum = zlib.crc32(effect.key)
            sample.is_miss = effect.kind == "get" and effect.value is None
        if sample.kind in ("insert", "delete"):
            sample.ascends = self._ascends(sample.kind, effect.key)
        if effect.value is not None:
            sample.value_bytes = len(effect.value)
        if effect.value:
            sample.compresses_to = self._compress(effect.key, effect.value)
        return sample

    def _ascends(self, kind: str, key: bytes) -> bool | None:
        last_keys = self._last_keys
        # Several queues or logs each grow at their own end.
        parent, anywhere = (kind, key.rpartition(b"/")[0]), (kind, None)
        previous = last_keys.get(parent) or last_keys.get(anywhere)
        if len(last_keys) >= PARENTS_MAX:
            last_keys.clear()
        last_keys[parent] = last_keys[anywhere] = key
        return None if previous in (None, key) else key > (previous or b"")

    def _compress(self, key: bytes, value: bytes) -> float:
        """Return the share of a value's size that is left after compression."""
        # A hot key is sampled again and again, but is not its own neighbor.
        others = [data for other, data in list(self._neighbors) if other != key]
        # The value may be anywhere in its block, and only what precedes it helps.
        before = b"".join(others)[-self.random.randint(1, BLOCK_BYTES) :]
        self._neighbors.append((key, value[-BLOCK_BYTES:]))
        if len(value) > BLOCKS_MAX * BLOCK_BYTES:
            step = len(value) // BLOCKS_MAX
            starts = range(self.random.randrange(step), len(value), step)
            value = b"".join(value[start : start + BLOCK_BYTES] for start in starts)
        # Fixed codes leave out the entropy coding that LZ4 and Snappy lack too.
        compressor = zlib.compressobj(
            level=1, wbits=-15, strategy=zlib.Z_FIXED, zdict=before
        )
        size = len(compressor.compress(value) + compressor.flush())
        return round(min(size / len(value), 1.0), 3)
