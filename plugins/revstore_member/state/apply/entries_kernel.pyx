"""Wraps requests as log entries, and unwraps them; see ``entries``."""

from libc.stdint cimport uint64_t

from revstore.common.spans cimport (
    WIRE_TYPE_BITS, Span, Writer, blank, bytes_of, equals, finish, number_size, part,
    put_number, put_span, put_varint, span_of, take, take_field, take_number,
    take_varint, varint_size,
)

from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore.proto.tags import ENTRY_HEADER
from revstore_member.state.apply.decode_kernel import decode
from revstore_member.state.plans import STEP_OPS, TxnPlan
from revstore.types import EntryType

cdef enum:
    WIRE_TYPE_MASK = 7
    LENGTH_DELIMITED = 2

cdef enum:  # The tags of RequestHeader.
    HEADER_ID = 0x08
    HEADER_USERNAME = 0x12
    HEADER_AUTH_REVISION = 0x18

cdef bytes HEADER_TAG = ENTRY_HEADER
cdef object NORMAL = EntryType.NORMAL
cdef frozenset REQUEST_FIELDS = frozenset(
    [
        field.number
        for field in InternalRaftRequest.DESCRIPTOR.fields
        if field.message_type is not None and field.name not in ("header", "v2")
    ]
)


def wrap_all(bytes field not None, payloads, uint64_t request_id, bytes user not None):
    """Return entries with consecutive IDs; ``user`` is the end of their headers.

    Python: ``entries.RequestEncoder.encode_all``.
    """
    cdef list entries = []
    cdef bytes payload
    cdef Span request
    cdef Writer writer
    cdef size_t header_size, size
    for item in payloads:
        payload = item if type(item) is bytes else bytes(memoryview(item))
        request = span_of(payload)
        header_size = number_size(request_id) + len(user)
        size = len(field) + varint_size(request.size) + request.size
        size += len(HEADER_TAG) + varint_size(header_size) + header_size
        entry = blank(size, &writer)
        put_span(&writer, span_of(field))
        put_varint(&writer, request.size)
        put_span(&writer, request)
        put_span(&writer, span_of(HEADER_TAG))
        put_varint(&writer, header_size)
        put_number(&writer, HEADER_ID, request_id)
        put_span(&writer, span_of(user))
        finish(&writer)
        entries.append(entry)
        request_id += 1
    return entries


def decode_run(entries, Py_ssize_t ops_wanted, Py_ssize_t bytes_max):
    """Decode the first entries, as far as they are small writes of one kind and user.

    Returns their IDs, their plans, and their tag, user name and auth revision.

    Python: ``dispatch.decode_entry``.
    """
    cdef list request_ids = []
    cdef list plans = []
    cdef Py_ssize_t ops = 0
    cdef tuple shared = None
    for entry in entries:
        data = entry.data
        bytes_max -= len(data)
        if ops >= ops_wanted or bytes_max < 0 or entry.type is not NORMAL:
            break
        fields = unwrap(data)
        if type(fields) is str:
            break
        tag, request, request_id, username, auth_revision = <tuple>fields
        if shared is not None and shared != (tag, username, auth_revision):
            break
        plan = decode(tag, request, STEP_OPS)
        ops += max(1, plan.width) if type(plan) is TxnPlan else 1
        if type(plan) is str or ops > STEP_OPS:
            break
        shared = tag, username, auth_revision
        request_ids.append(request_id)
        plans.append(plan)
    return (request_ids, plans, *shared) if plans else "unusual"


cpdef object unwrap(entry):
    """Return the fields of a ``DecodedEntry``.

    Python: ``entries.decode``.
    """
    cdef Span data, request, header, name
    cdef uint64_t tag, header_tag, request_id, auth_revision
    if type(entry) is not bytes:
        return "unusual"
    data = span_of(entry)
    if not take_message(&data, &tag, &request):
        return "unusual"
    if tag >> WIRE_TYPE_BITS not in REQUEST_FIELDS:
        return "unusual"
    if not equals(part(data, 0, len(HEADER_TAG)), span_of(HEADER_TAG)):
        return "unusual"
    if not take_message(&data, &header_tag, &header) or data.size:
        return "unusual"
    take_number(&header, HEADER_ID, &request_id)
    take_field(&header, HEADER_USERNAME, &name)
    take_number(&header, HEADER_AUTH_REVISION, &auth_revision)
    if header.size:
        return "unusual"
    try:
        username = bytes_of(name).decode() if name.size else ""
    except UnicodeDecodeError:
        return "unusual"
    return tag >> WIRE_TYPE_BITS, bytes_of(request), request_id, username, auth_revision


cdef bint take_message(Span* data, uint64_t* tag, Span* message) noexcept:
    """Read a length-delimited field, whose tag may be longer than a byte."""
    cdef uint64_t size
    if not take_varint(data, tag) or tag[0] & WIRE_TYPE_MASK != LENGTH_DELIMITED:
        return False
    return take_varint(data, &size) and take(data, size, message)
