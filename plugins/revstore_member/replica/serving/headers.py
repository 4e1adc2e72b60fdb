"""Serialized response headers (etcdserverpb.ResponseHeader)."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import TYPE_CHECKING

from revstore.common.kernels import Kernel
from revstore.proto.varint import varint
from revstore.types import ApplyResult

if TYPE_CHECKING:
    from revstore_member.replica.serving import headers_kernel


TAG = b"\x0a"
REVISION_BYTES_MAX = 10
WATCH_HEADERS_MAX = 2048
_KERNEL: Kernel[headers_kernel.Code] = Kernel(
    "revstore_member.replica.serving", "headers"
)


class Headers:
    """Builds a response's tagged ``header`` field from precomputed parts."""

    def __init__(self, cluster_id: int, member_id: int) -> None:
        self._ids = b""
        if cluster_id:
            self._ids += b"\x08" + varint(cluster_id)
        if member_id:
            self._ids += b"\x10" + varint(member_id)
        self._cached = b""
        self.for_watch = lru_cache(WATCH_HEADERS_MAX)(self._for_watch)
        """Cached, because many watchers in turn get the same revisions."""
        self.set_term(0)

    def set_term(self, term: int) -> None:
        """Set the term for subsequent headers."""
        self._term = b"\x20" + varint(term) if term else b""
        inner = self._ids + self._term
        self._no_revision = TAG + varint(len(inner)) + inner
        self._prefixes = [
            TAG + varint(len(inner) + 1 + size) + self._ids + b"\x18"
            for size in range(REVISION_BYTES_MAX + 1)
        ]
        self._cached_revision = -1
        self.for_watch.cache_clear()

    def with_revision(self, revision: int) -> bytes:
        """Return a header with a revision; cached until the revision changes."""
        if revision != self._cached_revision:
            self._cached_revision = revision
            number = varint(revision)
            self._cached = self._prefixes[len(number)] + number + self._term
        return self._cached

    def _for_watch(self, revision: int) -> bytes:
        return self.with_revision(revision) if revision else self._no_revision

    def responses(self, results: Sequence[ApplyResult], current: int) -> list[bytes]:
        """Return whole responses; ``current`` is for results without a revision.

        Kernel: ``headers_kernel.responses`` (tests/system/kernels/compare_writes.py).
        """
        if (code := _KERNEL.code) is None:
            return [self.with_revision(r.revision or current) + r.body for r in results]
        return code.responses(self._ids, self._term, results, current)

    def without_revision(self) -> bytes:
        """Return a header without a revision, for cluster calls."""
        return self._no_revision
