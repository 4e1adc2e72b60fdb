"""Builds the responses to a group of writes; see ``headers``."""

from libc.stdint cimport uint64_t

from revstore.common.spans cimport (
    Writer, blank, field_size, finish, number_size, put_number, put_span, span_of,
)
from revstore.proto.field_tags cimport HEADER_REVISION, RESPONSE_HEADER


def responses(
    bytes ids not None, bytes term not None, results, uint64_t current_revision
):
    """Put a header before each result's body. ``ids`` and ``term`` are encoded.

    Python: ``headers.Headers.responses``.
    """
    cdef list messages = []
    cdef bytes body
    cdef uint64_t revision
    cdef size_t size
    cdef Writer writer
    for result in results:
        body = result.body
        revision = result.revision or current_revision
        size = len(ids) + number_size(revision) + len(term)
        message = blank(field_size(size) + len(body), &writer)
        put_number(&writer, RESPONSE_HEADER, size)
        put_span(&writer, span_of(ids))
        put_number(&writer, HEADER_REVISION, revision)
        put_span(&writer, span_of(term))
        put_span(&writer, span_of(body))
        finish(&writer)
        messages.append(message)
    return messages
