"""Reads and writes the messages of lease renewals; see ``leases``."""

from libc.stdint cimport int64_t, uint64_t

from revstore.common.spans cimport (
    Span, Writer, blank, finish, number_size, put_number, put_span, span_of,
    take_number,
)

cdef enum:  # LeaseKeepAliveRequest and LeaseKeepAliveResponse
    REQUEST_ID = 0x08
    RESPONSE_ID = 0x10
    RESPONSE_TTL = 0x18


def read_renewals(messages):
    """Return the lease IDs, unless a request has anything else.

    Python: ``leases.read_renewals``.
    """
    cdef list lease_ids = []
    cdef Span unread
    cdef uint64_t lease_id
    for message in messages:
        if type(message) is not bytes:
            return "unusual"
        unread = span_of(message)
        take_number(&unread, REQUEST_ID, &lease_id)
        if unread.size:
            return "unusual"
        lease_ids.append(<int64_t>lease_id)
    return lease_ids


def encode_renewals(bytes header not None, lease_ids, ttls):
    """Python: ``leases.encode_renewals``."""
    cdef list messages = []
    cdef int64_t lease_id, ttl
    cdef size_t size
    cdef Writer writer
    for index in range(len(ttls)):
        lease_id = lease_ids[index]
        ttl = ttls[index]
        # Protobuf leaves out a field that is 0.
        size = number_size(lease_id) if lease_id else 0
        size += number_size(ttl) if ttl else 0
        message = blank(len(header) + size, &writer)
        put_span(&writer, span_of(header))
        if lease_id:
            put_number(&writer, RESPONSE_ID, lease_id)
        if ttl:
            put_number(&writer, RESPONSE_TTL, ttl)
        finish(&writer)
        messages.append(message)
    return messages
