"""Reads and writes the archive's objects, with their checksums and encryption.

A *timeline* is one store's history, and a *span* is a section of it without gaps. A
span has *base backups*, full copies of the store, and numbered *segments* with log
entries::

    TIMELINE/SPAN/log/NUMBER         a segment; number 0 has no entries
    TIMELINE/SPAN/merged/LAST-FIRST  the segments with these numbers, as one object
    TIMELINE/SPAN/head               the number of a recent segment
    TIMELINE/SPAN/marks/NUMBER       replaces the head if the bucket forbids overwrites
    TIMELINE/SPAN/marked             exists if the span has marks
    TIMELINE/SPAN/bases/ID           a base backup's header, written after its parts
    TIMELINE/SPAN/parts/ID/NUMBER    a part of that backup, in etcd's snapshot format

Only ``head`` is ever overwritten. Every object has the same envelope::

    revstore-archive FORMAT          a line
    HEADER                           a line of JSON (``headers.py``), never encrypted
    BODY                             empty, or gzip; encrypted with age if there is a key
    CHECKSUM                         the SHA-256 of its name and all of the above

The name is in the checksum so that a misplaced object counts as damaged. Every later
format must keep the first line and the checksum, so that an older reader can tell a
newer format from damage.
"""

from __future__ import annotations

import hashlib
import zlib
from io import BytesIO
from typing import TypeVar

import msgspec

from revstore.errors import ConfigError, CorruptionError, FormatError, StorageError
from revstore_archive.buckets import Bucket, TransientError
from revstore_archive.downloads import Downloads
from revstore_archive.headers import NO_ENTRIES, PartHeader, SegmentBody, SegmentHeader
from revstore_archive.keys import AGE_MAGIC, KeyFile

FORMAT = 3
"""The format that is written. The same code reads formats 1 and 2. Raise the number
only to keep out older readers that would misread the objects, or replay them
differently.

A new kind of entry that changes the revision needs no new format. An older reader would
skip the entry, but not silently: each segment records the revision that it must end at,
so the replay would fail.
"""
DIGEST_BYTES = 32
GZIP = 31
"""zlib's ``wbits`` for the gzip container."""
SAMPLE_BYTES = 16 << 10
"""The size of a sample for ``_compress``."""
COMPRESSIBLE_RATIO = 0.8
SMALL_OBJECT_BYTES = 16 << 10
"""An object below this size is cheap enough to read again as a test of the bucket."""

Header = TypeVar("Header")


class DamagedObjectError(CorruptionError):
    """An object is missing, truncated or altered."""


class MissingObjectError(DamagedObjectError):
    """An object does not exist, which may mean that it has expired or been merged."""


def numbered(number: int) -> str:
    """Return a number as part of a name, padded so that names sort by it."""
    return f"{number:012}"


class Archive:
    """A bucket of objects in this format. Every method can raise StorageError."""

    def __init__(self, bucket: Bucket, keys: KeyFile | None) -> None:
        self.bucket = bucket
        self.url = bucket.url
        self.has_key = keys is not None
        self.downloads: Downloads | None = None
        """A cache of the objects that have a body. A restore from the cloud sets it."""
        self._keys = keys
        self._readable_name = ""
        """A small object that was read earlier, to tell an outage from one bad object."""

    def write(
        self, name: str, header: object, body: bytes = b"", *, replace: bool = False
    ) -> bool:
        """Write an object; return False if it exists, unless ``replace`` is set."""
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
        """Verify and decrypt an object; return the size of its compressed body."""
        return len(self._decrypt(self._open(name, PartHeader)[1]))

    def is_encrypted(self, name: str) -> bool | None:
        """Return whether the body is encrypted, or None if there is no body."""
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
        """Return the error to raise for an object."""
        return DamagedObjectError(f"{self.url}/{name} {problem}")

    def _get(self, name: str) -> bytes | None:
        """Download an object, or return None if it does not exist.

        "Access denied" can mean that our credentials have expired, or that this one
        object has moved to cold storage. Only the second is damage to the archive.
        Reading another object tells the two cases apart.
        """
        try:
            data = self.bucket.get(name)
        except StorageError as exc:
            if isinstance(exc, TransientError) or not self._can_read_other_than(name):
                raise
            data = self._get_again(name)
        if data and len(data) < SMALL_OBJECT_BYTES:
            self._readable_name = name
        return data

    def _can_read_other_than(self, name: str) -> bool:
        other = self._readable_name
        return other not in ("", name) and self.bucket.get(other) is not None

    def _get_again(self, name: str) -> bytes | None:
        """Retry a refused object, now that the bucket has served another.

        If only this one is refused, as in cold storage, it is as good as lost. Calling
        that damage makes the leader take a new base backup, instead of retrying
        forever.
        """
        try:
            return self.bucket.get(name)
        except StorageError as exc:
            # If another thread has just read this object, the object is not at fault.
            has_other_thread_read_it = self._readable_name == name
            if isinstance(exc, TransientError) or has_other_thread_read_it:
                raise
            raise self.damaged(name, f"is not readable: {exc}") from None

    def _get_intact(self, name: str) -> bytes:
        """Download an object that must exist, and verify its checksum."""
        if (data := self._get(name)) is None:
            raise MissingObjectError(f"{self.url}/{name} is missing")
        if not _is_intact(name, data):
            raise self.damaged(name, "is truncated or altered: its checksum is wrong")
        return data

    def _open(self, name: str, kind: type[Header]) -> tuple[Header, bytes]:
        """Verify an object, and return its header and its body as stored.

        Callers that ignore the header pass ``PartHeader``, which fits any object.
        """
        downloads = self.downloads
        data = downloads.get(name) if downloads else None
        is_cached = data is not None and _is_intact(name, data)
        if data is None or not is_cached:
            data = self._get_intact(name)
        stream = BytesIO(data)
        first_line = stream.readline()[:-1]
        readable = [b"revstore-archive %d" % n for n in range(1, FORMAT + 1)]
        if first_line not in readable:
            raise FormatError(
                f"{self.url}/{name} is in the format {first_line[:40]!r}, but this "
                f"release reads formats up to {FORMAT}; upgrade revstore"
            )
        header = stream.readline()
        body = data[stream.tell() : -DIGEST_BYTES]
        if downloads and body and not is_cached:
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
