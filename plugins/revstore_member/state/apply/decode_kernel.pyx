"""Decodes and validates small writes; see ``requests``, ``validate`` and ``plans``.

Only the canonical encoding is accepted (see ``wire``): known fields, in order, once
each, without default values, and with the shortest varints. Anything else stays unread,
so each function checks at its end that no bytes remain. Deletions are checked here, and
then parsed by protobuf.
"""

from libc.stdint cimport uint8_t, uint64_t

from revstore.common.spans cimport (
    WIRE_TYPE_BITS, Span, byte_at, bytes_of, span_of, take_field, take_number,
)
from revstore.proto.field_tags cimport OP_DELETE, OP_PUT, OP_RANGE, OP_TXN

from revstore.proto.rpc_pb2 import DeleteRangeRequest
from revstore_member.state.requests import Tag
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.plans import STEP_OPS, ComparePlan, PutPlan, TxnPlan

cdef enum:  # The tags of requests.
    PUT_KEY = 0x0A
    PUT_VALUE = 0x12
    PUT_LEASE = 0x18
    PUT_PREV_KV = 0x20
    PUT_IGNORE_VALUE = 0x28
    PUT_IGNORE_LEASE = 0x30
    # A RangeRequest and a DeleteRangeRequest begin alike.
    RANGE_KEY = 0x0A
    RANGE_END = 0x12
    RANGE_LIMIT = 0x18
    RANGE_REVISION = 0x20
    RANGE_SERIALIZABLE = 0x38
    RANGE_KEYS_ONLY = 0x40
    RANGE_COUNT_ONLY = 0x48
    DELETE_PREV_KV = 0x18
    COMPARE_RESULT = 0x08
    COMPARE_TARGET = 0x10
    COMPARE_KEY = 0x1A
    COMPARE_VERSION = 0x20  # The other targets' fields follow, in the targets' order.
    COMPARE_VALUE = 0x3A
    COMPARE_END_FIRST_BYTE = 0x82  # The tag of field 64 has two bytes.
    TXN_COMPARE = 0x0A
    TXN_SUCCESS = 0x12
    TXN_FAILURE = 0x1A

cdef enum:  # Values of Compare.target and Compare.result.
    TARGET_VALUE = 3
    TARGET_MAX = 4
    RESULT_MAX = 3

cdef str UNUSUAL = "unusual"
cdef str RANGE = "range"
cdef str NESTED = "nested"
cdef str WIDE = "wide"
cdef str REPEATED_KEY = "repeated_key"

cdef long PUT_TAG = Tag.PUT
cdef long DELETE_TAG = Tag.DELETE_RANGE
cdef long TXN_TAG = Tag.TXN
cdef object parse_delete = DeleteRangeRequest.FromString


cpdef object decode(long tag, object message, object ops_max):
    """Return the plan of a put, a deletion or a transaction, or a reason.

    Python: ``requests.read_request``.
    """
    cdef Span key
    if type(message) is not bytes:
        return UNUSUAL
    if tag == PUT_TAG:
        return decode_put(span_of(message))
    if tag == DELETE_TAG:
        return decode_delete(span_of(message), &key)
    if tag == TXN_TAG:
        # The limit is any Python integer, and must fit a C one.
        return decode_txn(span_of(message), max(-1, min(ops_max, STEP_OPS)))
    return UNUSUAL


def decode_all(long tag, messages, ops_max):
    """Call ``decode`` for each message; also return the positions of the reasons.

    Python: ``requests.decode_valid``.
    """
    cdef list plans = []
    cdef list declined = []
    for message in messages:
        plan = decode(tag, message, ops_max)
        if type(plan) is str:
            declined.append(len(plans))
        plans.append(plan)
    return plans, declined


cdef object decode_put(Span data):
    """Python: ``plans.plan_put``, ``validate.check_put_request``."""
    cdef Span key, value
    cdef uint64_t lease, prev_kv, ignore_value, ignore_lease
    take_field(&data, PUT_KEY, &key)
    if take_field(&data, PUT_VALUE, &value) and not value.size:
        return UNUSUAL
    take_nonzero(&data, PUT_LEASE, &lease)
    take_nonzero(&data, PUT_PREV_KV, &prev_kv)
    take_nonzero(&data, PUT_IGNORE_VALUE, &ignore_value)
    take_nonzero(&data, PUT_IGNORE_LEASE, &ignore_lease)
    if data.size or not key.size or (prev_kv | ignore_value | ignore_lease) > 1:
        return UNUSUAL
    # Python rejects these, with the right error.
    if (ignore_value and value.size) or (ignore_lease and lease):
        return UNUSUAL
    return PutPlan(
        bytes_of(key),
        bytes_of(value) if value.size else b"",
        <long long>lease,
        prev_kv == 1,
        ignore_value == 1,
        ignore_lease == 1,
    )


cdef object decode_delete(Span message, Span* key):
    """Python: ``validate.check_delete_request``."""
    cdef Span data = message
    cdef uint64_t prev_kv
    take_field(&data, RANGE_KEY, key)
    take_nonzero(&data, DELETE_PREV_KV, &prev_kv)
    if data.size or not key.size or prev_kv > 1:
        return RANGE if byte_at(data, 0) == RANGE_END else UNUSUAL
    return parse_delete(bytes_of(message))


cdef object decode_get(Span data):
    """Python: ``plans.make_query``, ``validate.check_query``."""
    cdef Span key
    cdef uint64_t limit, revision, serializable, keys_only, count_only
    take_field(&data, RANGE_KEY, &key)
    take_nonzero(&data, RANGE_LIMIT, &limit)
    take_nonzero(&data, RANGE_REVISION, &revision)
    take_nonzero(&data, RANGE_SERIALIZABLE, &serializable)
    take_nonzero(&data, RANGE_KEYS_ONLY, &keys_only)
    take_nonzero(&data, RANGE_COUNT_ONLY, &count_only)
    if data.size or not key.size or (serializable | keys_only | count_only) > 1:
        return RANGE if byte_at(data, 0) == RANGE_END else UNUSUAL
    if not (limit | revision | serializable | keys_only | count_only):
        return RangeQuery(bytes_of(key))
    return RangeQuery(
        bytes_of(key),
        limit=<long long>limit,
        revision=<long long>revision,
        keys_only=keys_only == 1,
        count_only=count_only == 1,
        serializable=serializable == 1,
    )


cdef object decode_compare(Span data):
    """Python: ``validate._check_compares``."""
    cdef Span key, value
    cdef uint64_t result, target, number
    take_nonzero(&data, COMPARE_RESULT, &result)
    take_nonzero(&data, COMPARE_TARGET, &target)
    take_field(&data, COMPARE_KEY, &key)
    if result > RESULT_MAX or target > TARGET_MAX:
        return UNUSUAL
    if target == TARGET_VALUE:
        take_field(&data, COMPARE_VALUE, &value)
        operand = bytes_of(value) if value.size else b""
    else:
        # A member of a oneof is encoded even if it is zero.
        take_number(&data, COMPARE_VERSION + (target << WIRE_TYPE_BITS), &number)
        operand = <long long>number
    if data.size or not key.size:
        return RANGE if byte_at(data, 0) == COMPARE_END_FIRST_BYTE else UNUSUAL
    return ComparePlan(bytes_of(key), b"", target, result, operand)


cdef object decode_branch(
    Span* data, uint8_t tag, Py_ssize_t width_max, bint* has_writes
):
    """Return the operations that come next, each of which changes a different key.

    Python: ``validate._own_changes``.
    """
    cdef Span wrapped, inner, deleted
    cdef list ops = []
    cdef set changed = set()
    while take_field(data, tag, &wrapped):
        if len(ops) >= width_max:
            return WIDE
        key = None
        if take_field(&wrapped, OP_PUT, &inner):
            op = decode_put(inner)
            key = None if type(op) is str else op.key
        elif take_field(&wrapped, OP_DELETE, &inner):
            op = decode_delete(inner, &deleted)
            key = None if type(op) is str else bytes_of(deleted)
        elif take_field(&wrapped, OP_RANGE, &inner):
            op = decode_get(inner)
        else:
            return NESTED if byte_at(wrapped, 0) == OP_TXN else UNUSUAL
        if type(op) is str:
            return op
        if wrapped.size:
            return UNUSUAL
        if key is not None:
            if key in changed:
                return REPEATED_KEY
            changed.add(key)
            has_writes[0] = True
        ops.append(op)
    return ops or ()


cdef object decode_txn(Span data, Py_ssize_t width_max):
    """Python: ``plans.plan_txn``, ``validate.check_txn_request``."""
    cdef Span inner
    cdef list compares = []
    cdef bint has_writes = False
    while take_field(&data, TXN_COMPARE, &inner):
        if len(compares) >= width_max:
            return WIDE
        comparison = decode_compare(inner)
        if type(comparison) is str:
            return comparison
        compares.append(comparison)
    success = decode_branch(&data, TXN_SUCCESS, width_max, &has_writes)
    if type(success) is str:
        return success
    failure = decode_branch(&data, TXN_FAILURE, width_max, &has_writes)
    if type(failure) is str:
        return failure
    if data.size or width_max < 0:
        return UNUSUAL
    width = max(len(compares), len(success), len(failure))
    return TxnPlan(compares or (), success, failure, width, not has_writes)


cdef inline void take_nonzero(Span* data, uint8_t tag, uint64_t* number) noexcept:
    """Like ``take_number``, but leave a zero unread, which declines the request."""
    cdef Span after = data[0]
    if take_number(&after, tag, number) and number[0]:
        data[0] = after
