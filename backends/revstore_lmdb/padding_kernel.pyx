"""Adds and removes the padding of many keys; see ``padding``."""

from revstore.common.spans cimport *


def pad_rows(bytes padding not None, rows):
    """See ``padding.pad_rows``."""
    return [(padded(padding, key), value) for key, value in rows]


def unpad_rows(bytes padding not None, list rows not None):
    """See ``padding.unpad_rows``."""
    return [(unpadded(span_of(padding), stored), value) for stored, value in rows]


cdef inline object padded(bytes padding, key):
    cdef Writer writer
    if type(key) is not bytes:
        return padding + key
    stored = blank(len(padding) + len(<bytes>key), &writer)
    put_span(&writer, span_of(padding))
    put_span(&writer, span_of(key))
    finish(&writer)
    return stored


cdef inline bytes unpadded(Span padding, bytes stored):
    cdef Span key = span_of(stored)
    if equals(part(key, 0, padding.size), padding):
        return bytes_of(rest(key, padding.size))
    return stored
