"""The archive's objects: their names, headers and envelope.

::

    TIMELINE/SPAN/log/NUMBER        a segment; number 0 has no entries
    TIMELINE/SPAN/merged/LAST-FIRST the segments with these numbers, as one
    TIMELINE/SPAN/head              the number of a recent segment
    TIMELINE/SPAN/marks/NUMBER      the same, if the bucket refuses to overwrite the head
    TIMELINE/SPAN/marked            says that the span has marks
    TIMELINE/SPAN/bases/ID          a base backup's header, written after its parts
    TIMELINE/SPAN/parts/ID/NUMBER   a piece of a file in etcd's snapshot format

An object is a format line, a line of JSON, a body, and the SHA-256 of its name and all
of that. The body is gzip, inside age if there is a key. Every later format must keep
the first line and the checksum. Only ``head`` is ever overwritten.

A release may add fields, which the previous one ignores, so that members of both can take
turns as leader. Objects of formats 1 and 2 read like those of format 3; they only lack
the entries that their releases would have misread.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Sequence
from io import BytesIO
from typing import TypeVar

import msgspec
from google.protobuf.message import DecodeError

from revstore.errors import ConfigError, CorruptionError, FormatError, StorageError
from revstore.interfaces.listener import Deployment, LogPosition, StateHashes
from revstore.interfaces.recoveries import Recoveries
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore.types import Entry, EntryType
from revstore_archive.buckets import Bucket, TransientError
from revstore_archive.downloads import Downloads
from revstore_archive.keys import AGE_MAGIC, KeyFile

FORMAT = 3
"""Raise it if an older release would misread the objects, or replay them differently.

The jump of a restored store needs no new format: a release that ignores its entry misses
the revision that the segment records, and fails.
"""
AUTHENTICATE_TAG = b"\xa2\x3f"
DIGEST_BYTES = 32
GZIP = 31
SAMPLE_BYTES = 16 << 10
COMPRESSIBLE_RATIO = 0.8

Header = TypeVar("Header")


class DamagedObjectError(CorruptionError):
    """An object is missing, truncated or altered."""


class MissingObjectError(DamagedObjectError):
    """An object does not exist, which may mean that it has expired or been merged."""


class Parent(msgspec.Struct, frozen=True):
    """The state that a store was restored to. Without a span, it is an empty store."""

    span: str = ""
    index: int = 0
    revision: int = 1
    was_newest: bool = False
    """Set if the restore was meant to lose nothing."""
    is_start: bool = False
    """Set if the timeline's first segment has this very state, so it needs no base."""
    drops_nospace: bool = False
    """Set if the restore left out NOSPACE alarms; releases before 0.7 keep them."""
    bumped_to: int = 0
    """Like ``is_start``, if the restore raised the state's revision to this one."""
    is_automatic: bool | None = None
    """Set if an empty member restored itself. Where it is not recorded, a bump shows that."""


class Origin(msgspec.Struct, frozen=True):
    """The start of a timeline. The defaults stand for archives that do not record it."""

    family: str = ""
    """Shared by a store and the stores that were restored from its archive."""
    revision: int = 0
    """Later revisions are this timeline's own."""
    seen: tuple[str, int] | None = None
    """The previous timeline's last span and segment when this one started."""
    parent: Parent | None = None
    first_revision: int = 0
    """The revision in the first segment, which can be later than ``revision``."""
    succeeds: str = ""
    """The family whose later writes the operator has given up for this timeline's data."""


class ClockStep(msgspec.Struct, frozen=True):
    """A step back of the leader's clock, just before the entry ``index``."""

    index: int
    from_us: int
    to_us: int


class SegmentHeader(msgspec.Struct, frozen=True):
    first_index: int
    end: LogPosition
    time_us: int
    """The time of the last entry."""
    logged_bytes: int
    """The uncompressed size of the span's segments up to this one."""
    store_ids: frozenset[int]
    last_request: tuple[int, int] | None = None
    """The index and the unique ID of the last request up to ``end``, if known."""
    origin: Origin = Origin()
    elapsed_us: int = 0
    """The timeline's age; see ``Stopwatch``."""
    clock_steps: tuple[ClockStep, ...] = ()
    """The timeline's latest ones."""
    is_sealed: bool = False
    """Set in an empty segment that ends a span."""
    has_peers: bool | None = None
    """``Feed.has_peers``; releases before 0.5 do not record it."""
    has_etcd_rules: bool = False
    """``Feed.has_etcd_rules``. 0.6.0 chooses a merged segment's format by it."""
    deployment: Deployment | None = None
    """The timeline's owner; releases before 0.6 neither record nor keep it."""
    skipped: tuple[int, int] | None = None
    """The store's restored revision, and the one that it has jumped to from there."""
    chosen_at: float | None = None
    """``Recoveries.chosen_at``; None if the writer kept no such record."""

    @property
    def jumped_to(self) -> int:
        return self.skipped[1] if self.skipped else 0

    def has_skipped(self, revision: int) -> bool:
        return self.skipped is not None and self.skipped[0] < revision < self.skipped[1]

    def with_recoveries(self, recoveries: Recoveries) -> SegmentHeader:
        """Add what a reader needs of the writer's record."""
        restore = recoveries.last_restore
        skipped = None
        if restore is not None and restore.skipped:
            skipped = restore.revision, restore.jumped_to
        return msgspec.structs.replace(
            self, skipped=skipped, chosen_at=recoveries.chosen_at
        )

    @property
    def is_from_cluster(self) -> bool:
        """True if the store had several members. Each one that started has a store ID."""
        return len(self.store_ids) > 1 if self.has_peers is None else self.has_peers


class SegmentBody(msgspec.Struct, frozen=True):
    """One item per entry, in MessagePack."""

    terms: list[int]
    times_us: list[int]
    requests: list[bytes]
    """Empty for elections, membership changes and logins, which a restore leaves out."""
    late: list[int] = []
    """The offsets of the entries that may have been committed before their time."""


NO_ENTRIES = SegmentBody([], [], [])


class Head(msgspec.Struct, frozen=True):
    """Speeds up the search for the last segment, and reveals a loss up to it."""

    number: int


class BaseHeader(msgspec.Struct, frozen=True):
    id: str
    position: LogPosition
    time_us: int
    first_segment: int
    """No earlier segment has entries after ``position``."""
    logged_bytes: int
    size_bytes: int
    parts: int
    hashes: StateHashes
    """Computed by the member, from its own data."""
    elapsed_us: int = 0


class PartHeader(msgspec.Struct, frozen=True):
    """Parts need no fields, so any header reads as this."""


def requests(entries: Sequence[Entry]) -> list[bytes]:
    """Return ``SegmentBody.requests``."""
    normal = EntryType.NORMAL
    return without_tokens([e.data if e.type is normal else b"" for e in entries])


def without_tokens(data: list[bytes]) -> list[bytes]:
    """Blank the logins, which have a live token and change nothing that is restored."""
    tag = AUTHENTICATE_TAG
    return [b"" if tag in each and _is_login(each) else each for each in data]


def _is_login(data: bytes) -> bool:
    try:
        return InternalRaftRequest.FromString(data).HasField("authenticate")
    except DecodeError:
        return False


def numbered(number: int) -> str:
    return f"{number:012}"


class Archive:
    """Reads and writes objects. Every method raises StorageError."""

    def __init__(self, bucket: Bucket, keys: KeyFile | None) -> None:
        self.bucket = bucket
        self.url = bucket.url
        self.has_key = keys is not None
        self.downloads: Downloads | None = None
        """If set, objects with a body are read from and added to it."""
        self._keys = keys
        self._readable_name = ""
        """A small object that could be read."""

    def write(
        self, name: str, header: object, body: bytes = b"", *, replace: bool = False
    ) -> bool:
        """Write an object; return False if it exists."""
        if body:
            body = _compress(body)
            body = body if self._keys is None else self._keys.encrypt(body)
        start = b"revstore-archive %d\n%b\n" % (FORMAT, msgspec.json.encode(header))
        digest = hashlib.sha256(name.encode() + start)
        digest.update(body)
        data = b"".join((start, body, digest.digest()))
        return self.bucket.put(name, data, replace=replace)

    def header(self, name: str, kind: type[Header]) -> Header:
        """Verify an object and return its header, which needs no key."""
        return self._open(name, kind)[0]

    def check(self, name: str) -> int:
        """Return an object's size, if it is intact and the keys decrypt it."""
        return len(self._decrypt(self._open(name, PartHeader)[1]))

    def is_encrypted(self, name: str) -> bool | None:
        """Return None for an object without a body."""
        body = self._open(name, PartHeader)[1]
        return body.startswith(AGE_MAGIC) if body else None

    def read(self, name: str, kind: type[Header]) -> tuple[Header, bytes]:
        """Return an object's header and body. Raises ConfigError for a wrong key."""
        header, body = self._open(name, kind)
        body = self._decrypt(body)
        try:
            return header, zlib.decompress(body, GZIP) if body else b""
        except zlib.error as exc:
            raise self.damaged(name, f"is malformed ({exc})") from exc

    def _decrypt(self, body: bytes) -> bytes:
        if not body.startswith(AGE_MAGIC):
            return body
        if self._keys is None:
            raise ConfigError(f"{self.url} is encrypted; pass --archive-key-file")
        return self._keys.decrypt(body)

    def segment(self, name: str) -> tuple[SegmentHeader, SegmentBody]:
        """Like ``read``, for a segment."""
        header, body = self.read(name, SegmentHeader)
        if not body:
            return header, NO_ENTRIES
        try:
            return header, msgspec.msgpack.decode(body, type=SegmentBody)
        except msgspec.DecodeError as exc:
            raise self.damaged(name, f"is malformed ({exc})") from exc

    def damaged(self, name: str, problem: str) -> DamagedObjectError:
        return DamagedObjectError(f"{self.url}/{name} {problem}")

    def _get(self, name: str) -> bytes | None:
        """Treat the refusal of a single object, as in cold storage, as its loss."""
        for is_bucket_readable in (False, True):
            try:
                data = self.bucket.get(name)
                break
            except StorageError as exc:
                readable_name = self._readable_name
                if isinstance(exc, TransientError) or readable_name in ("", name):
                    raise
                if is_bucket_readable:
                    raise self.damaged(name, f"is not readable: {exc}") from None
                if self.bucket.get(readable_name) is None:
                    raise
        if data and len(data) < SAMPLE_BYTES:
            self._readable_name = name
        return data

    def _open(self, name: str, kind: type[Header]) -> tuple[Header, bytes]:
        downloads = self.downloads
        data = downloads.get(name) if downloads else None
        if data is not None and _is_intact(name, data):
            downloads = None
        elif (data := self._get(name)) is None:
            raise MissingObjectError(f"{self.url}/{name} is missing")
        elif not _is_intact(name, data):
            raise self.damaged(name, "is truncated or altered: its checksum is wrong")
        stream = BytesIO(data)
        first_line = stream.readline()[:-1]
        if first_line not in [b"revstore-archive %d" % (n + 1) for n in range(FORMAT)]:
            raise FormatError(
                f"{self.url}/{name} is in the format {first_line[:40]!r}, but this "
                f"release reads formats up to {FORMAT}; upgrade revstore"
            )
        header = stream.readline()
        body = data[stream.tell() : -DIGEST_BYTES]
        if downloads and body:
            downloads.put(name, data)
        try:
            return msgspec.json.decode(header, type=kind), body
        except msgspec.DecodeError as exc:
            raise self.damaged(name, f"is malformed ({exc})") from exc


def _is_intact(name: str, data: bytes) -> bool:
    digest = hashlib.sha256(name.encode())
    digest.update(memoryview(data)[:-DIGEST_BYTES])
    return digest.digest() == data[-DIGEST_BYTES:]


def _compress(data: bytes) -> bytes:
    """Compress, unless samples show that the data is random, on which zlib is slow."""
    step = max(len(data) // 4, SAMPLE_BYTES)
    starts = range(0, len(data), step)
    sample = b"".join(data[start : start + SAMPLE_BYTES] for start in starts)
    is_random = len(zlib.compress(sample, 1)) > COMPRESSIBLE_RATIO * len(sample)
    return zlib.compress(data, 0 if is_random else 1, GZIP)
