"""Entry sizes for enforcing limits. Most batches cost one ``len`` per entry.

Uncommitted and in-flight entries are limited by payload size, so empty entries are
never rejected. Messages and entries being applied are limited by their encoded size
as ``raftpb.Entry``.
"""

from __future__ import annotations

from collections.abc import Sequence

from revstore.types import Entry
from revstore_raft.config import NO_LIMIT

_ENTRY_OVERHEAD_BYTES_MAX = 32
"""Maximum overhead of an encoded entry."""


def payload_size(entries: Sequence[Entry]) -> int:
    if len(entries) == 1:
        return len(entries[0].data)
    return sum([len(entry.data) for entry in entries])


def _varint_size(number: int) -> int:
    return (number.bit_length() + 6) // 7 or 1


def entry_size(entry: Entry) -> int:
    """Return the encoded size of an entry."""
    # ``_varint_size`` is inlined, because this runs for every write.
    length = len(entry.data)
    size = length + 4 + ((entry.term.bit_length() + 6) // 7 or 1)
    size += (entry.index.bit_length() + 6) // 7 or 1
    return size + 1 + (length.bit_length() + 6) // 7 if length else size


def entries_size(entries: Sequence[Entry]) -> int:
    """Return the total encoded size of consecutive entries."""
    if len(entries) < 2:
        return entry_size(entries[0]) if entries else 0
    first, last = entries[0], entries[-1]
    lengths = [len(entry.data) for entry in entries]
    header_bytes = 4 + _varint_size(last.term) + _varint_size(last.index)
    prefix_bytes = 1 + _varint_size(min(lengths))
    same_overhead = (
        first.term == last.term
        and header_bytes == 4 + _varint_size(first.term) + _varint_size(first.index)
        and prefix_bytes == 1 + _varint_size(max(lengths))
        and min(lengths) > 0
    )
    if same_overhead:
        return sum(lengths) + len(entries) * (header_bytes + prefix_bytes)
    return sum([entry_size(entry) for entry in entries])


def limit_size(entries: Sequence[Entry], bytes_max: int) -> Sequence[Entry]:
    """Return the longest prefix of ``entries`` that fits, but at least one entry."""
    count = len(entries)
    if bytes_max >= NO_LIMIT or count <= 1:
        return entries
    if payload_size(entries) + count * _ENTRY_OVERHEAD_BYTES_MAX <= bytes_max:
        return entries
    size = entry_size(entries[0])
    for position in range(1, count):
        size += entry_size(entries[position])
        if size > bytes_max:
            return entries[:position]
    return entries
