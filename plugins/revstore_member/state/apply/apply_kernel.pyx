"""Applies small writes to the active overlay; see ``kv``, ``txn`` and ``WriteTxn``.

A request is applied in two phases. The first reads every row that it needs, and may
decline or raise. The second makes the changes, and can do neither.
"""

cimport cython
from libc.stdint cimport INT64_MAX, int64_t, uint8_t, uint64_t

from revstore.common.spans cimport (
    SIGN_BIT, Span, Writer, blank, compare, equals, field_size, finish, number_size,
    put_big_endian, put_field, put_number, put_span, put_varint, span_of, take_field,
    take_number, varint_size,
)
from revstore.proto.field_tags cimport (
    HEADER_REVISION, KV_CREATE, KV_KEY, KV_LEASE, KV_MOD, KV_VALUE, KV_VERSION,
    OP_DELETE, OP_PUT, OP_RANGE, RESPONSE_HEADER,
)

from revstore.proto.rpc_pb2 import DeleteRangeRequest, LeaseGrantRequest
from revstore_member.state.apply.kv import key_body
from revstore_member.state.lease.lessor import TTL_MAX_S
from revstore_member.state.mvcc.rows.changes import INDEX_EVERY
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.tables import LEASE, LEASE_KEY
from revstore_member.state.mvcc.writes.write import PREV_BYTES_MAX
from revstore_member.state.plans import STEP_OPS, PutPlan, TxnPlan
from revstore.types import ApplyResult, Event

cdef enum:  # The tags of responses, and of a stored lease.
    PUT_PREV_KV = 0x12
    RANGE_KVS = 0x12
    DELETE_PREV_KVS = 0x1A
    TXN_RESPONSES = 0x1A
    LEASE_ROW_ID = 0x08
    LEASE_ROW_TTL = 0x10
    GRANT_ID = 0x10
    GRANT_TTL = 0x18

cdef enum:
    LEASE_ID_BYTES = 8

cdef enum Target:  # Compare.CompareTarget
    VERSION, CREATE, MOD, VALUE, LEASE_ID

cdef enum Relation:  # Compare.CompareResult
    EQUAL, GREATER, LESS, NOT_EQUAL

cdef struct Row:
    # All zero if the key does not exist.
    uint64_t create, mod, version, lease
    Span value

# Whole fields of a TxnResponse, a DeleteRangeResponse and a RangeResponse.
cdef bytes SUCCEEDED = b"\x10\x01"
cdef bytes DELETED_ONE = b"\x10\x01"
cdef bytes COUNT_ONE = b"\x20\x01"
cdef uint64_t INDEX_MASK = INDEX_EVERY - 1
# ``WriteTxn`` keeps no more deleted rows than this in the events.
cdef size_t DELETED_BYTES_MAX = PREV_BYTES_MAX
cdef object ABSENT = object()

cdef str UNUSUAL = "unusual"
cdef str DENIED = "denied"
cdef str ERROR = "error"
cdef str NOT_SMALL = "not_small"
cdef str PAST_REVISION = "past_revision"
cdef str REPEATED_KEY = "repeated_key"
cdef str ROW = "row"


def apply_all(store, lessor, requests, is_allowed, list results not None):
    """Apply the requests from ``len(results)`` on, and append their results.

    Stops at the first that is declined, and returns the reason, or else None.
    ``is_allowed`` checks a request's permissions, unless it is None. The store must
    have no range tombstones.

    Python: ``dispatch.StateMachine.apply_all``.
    """
    cdef Writes writes = Writes(store)
    cdef Py_ssize_t position
    for position in range(len(results), len(requests)):
        request = requests[position]
        kind = type(request)
        if is_allowed is not None and not is_allowed(request):
            return DENIED
        if kind is PutPlan or kind is DeleteRangeRequest:
            result = writes.apply_one(request)
        elif kind is TxnPlan:
            result = writes.apply_txn(request)
        elif kind is LeaseGrantRequest:
            result = apply_grant(store, lessor, request)
        else:
            return UNUSUAL
        if type(result) is str:
            return result
        results.append(result)
    return None


@cython.final
@cython.internal
cdef class Writes:
    """The store's layers, and the transaction in progress."""

    cdef object store, layers, overlay
    cdef dict records, flushing, fetched
    cdef list events, preds
    cdef uint64_t main  # The revision of the next change.
    cdef object boxed_main  # The same as an object, which its events share.
    cdef size_t changes, added_bytes, moved_bytes

    def __cinit__(self, store):
        self.store = store
        self.layers = store.layers
        self.overlay = self.layers.active
        flushing = self.layers.flushing
        self.records = self.overlay.records
        self.fetched = self.overlay.fetched
        self.flushing = None if flushing is None else flushing.records
        self.events = self.overlay.events
        self.preds = self.overlay.preds
        self.main = self.boxed_main = store.revision + 1

    cdef object apply_one(self, op):
        """Apply a put or a deletion; return its result, or a reason.

        Python: ``kv.apply_put``, ``kv.apply_delete_range``.
        """
        key = op.key
        if type(op) is DeleteRangeRequest and op.range_end:
            return NOT_SMALL
        row = self.check(op, key)
        if type(row) is str:
            return row
        if type(op) is PutPlan:
            body = self.put(op, key, row)
        elif span_of(row).size > DELETED_BYTES_MAX:
            return NOT_SMALL
        else:
            body = self.delete(op, key, row)
        return ApplyResult(self.commit(), body)

    cdef object apply_txn(self, plan):
        """Apply a transaction; return its result, or a reason.

        Python: ``txn.apply_txn``.
        """
        cdef list keys = []
        cdef list rows = []
        cdef list parts = [SUCCEEDED]
        cdef Py_ssize_t position
        cdef size_t deleted_bytes = 0
        if plan.is_nested or plan.has_ranges or plan.width > STEP_OPS:
            return NOT_SMALL
        ops = plan.success
        for comparison in plan.compares:
            outcome = self.holds(comparison)
            if type(outcome) is str:
                return outcome
            if not outcome:
                ops = plan.failure
                parts = []
                break
        cdef set changed = set() if len(ops) > 1 else None
        for op in ops:
            if op is None:
                return UNUSUAL
            key = op.key
            row = self.check(op, key)
            if type(row) is str:
                return row
            # Entries that etcd has logged may change a key twice.
            if changed is not None and type(op) is not RangeQuery:
                if key in changed:
                    return REPEATED_KEY
                changed.add(key)
            if type(op) is DeleteRangeRequest:
                deleted_bytes += span_of(row).size
                if deleted_bytes > DELETED_BYTES_MAX:
                    return NOT_SMALL
            keys.append(key)
            rows.append(row)
        for position in range(len(keys)):
            parts.append(self.run(ops[position], keys[position], rows[position]))
        return ApplyResult(self.commit(), b"".join(parts))

    # ----- the first phase

    cdef object find(self, key, Row* fields):
        """Return a key's row or None, and fill in its fields; or return a reason.

        Python: ``layers.Layers.stored``.
        """
        if type(key) is not bytes or not key:
            return UNUSUAL
        # The newest layer wins. None is a deletion, and hides the layers below.
        row = self.records.get(key, ABSENT)
        if row is ABSENT and self.flushing is not None:
            row = self.flushing.get(key, ABSENT)
        if row is ABSENT:
            row = self.fetched.get(key, ABSENT)
        if row is ABSENT:
            row = self.layers.stored(key)
        if row is not None and type(row) is not bytes:
            return ROW
        return row if read_row(row, key, fields) and fields.mod < self.main else ROW

    cdef object holds(self, comparison):
        """Return whether a comparison holds, or a reason.

        Python: ``comparisons.holds_for_key``.
        """
        cdef Row fields
        cdef int order
        cdef long target = comparison.target
        cdef long relation = comparison.result
        row = self.find(comparison.key, &fields)
        operand = comparison.operand
        if type(row) is str:
            return row
        if target == MOD:
            order = compare_numbers(fields.mod, operand)
        elif target == VERSION:
            order = compare_numbers(fields.version, operand)
        elif target == CREATE:
            order = compare_numbers(fields.create, operand)
        elif target == LEASE_ID:
            order = compare_numbers(fields.lease, operand)
        elif target != VALUE:
            return UNUSUAL
        elif row is None:
            # As in etcd, no comparison with the value of a missing key holds.
            return False
        else:
            order = compare(fields.value, span_of(operand))
        if relation == EQUAL or relation == NOT_EQUAL:
            return (order == 0) == (relation == EQUAL)
        if relation == GREATER or relation == LESS:
            return order > 0 if relation == GREATER else order < 0
        return UNUSUAL

    cdef object check(self, op, key):
        """Return the row of an operation's key, or a reason if it might not succeed.

        Python: ``kv.check_put``, ``txn._check_ops``.
        """
        cdef Row fields
        row = self.find(key, &fields)
        if type(op) is PutPlan:
            if type(op.value) is not bytes:
                return UNUSUAL
            if row is None and (op.ignore_value or op.ignore_lease):
                return ERROR
            lease = op.lease
            if lease and lease not in self.overlay.leases:
                if not self.store.system.lease_exists(lease):
                    return ERROR
                self.overlay.leases.add(lease)
        elif type(op) is RangeQuery:
            if op.revision:
                return PAST_REVISION
        elif type(op) is not DeleteRangeRequest:
            return UNUSUAL
        return row

    # ----- the second phase

    cdef bytes run(self, op, bytes key, bytes row):
        """Execute an operation; return its element of ``responses``.

        Python: ``txn._run_on_key``.
        """
        cdef uint8_t tag
        if type(op) is PutPlan:
            tag = OP_PUT
            body = self.put(op, key, row)
        elif type(op) is DeleteRangeRequest:
            tag = OP_DELETE
            body = self.delete(op, key, row)
        else:
            # A get sees the transaction's earlier changes, which ``row`` predates.
            tag = OP_RANGE
            body = get_body(op, self.records.get(key, row))
        # As in etcd, the revision advances with the transaction's first change.
        return op_response(tag, self.main if self.changes else self.main - 1, body)

    cdef bytes put(self, op, bytes key, bytes prev):
        """Put a key; return the response without its header.

        Python: ``kv.put``, ``write.WriteTxn.put``.
        """
        cdef Row old, new
        cdef bytes value = op.value
        read_row(prev, key, &old)
        new.create = self.main if prev is None else old.create
        new.mod = self.main
        new.version = old.version + 1
        new.value = old.value if op.ignore_value else span_of(value)
        new.lease = old.lease if op.ignore_lease else <uint64_t><int64_t>op.lease
        row = encode_row(key, &new)
        if prev is None:
            # A key that this overlay has deleted may still exist in the layers below.
            if key not in self.records:
                self.overlay.fresh.add(key)
        elif not new.version & INDEX_MASK:
            # VERSIONS bounds the search for an old row; see ``changes.INDEX_EVERY``.
            self.overlay.indexed.append(len(self.events))
        self.records[key] = row
        self.record(key, row, False, prev, &old, new.lease)
        return field_of(PUT_PREV_KV, prev) if prev is not None and op.prev_kv else b""

    cdef bytes delete(self, op, bytes key, bytes prev):
        """Delete a key; return the response without its header.

        Python: ``kv.delete_key``, ``write.WriteTxn.delete_key``.
        """
        cdef Row old
        if prev is None:
            return b""
        read_row(prev, key, &old)
        self.records[key] = None
        self.record(key, field_of(KV_KEY, key), True, prev, &old, 0)
        if op.prev_kv:
            return DELETED_ONE + field_of(DELETE_PREV_KVS, prev)
        return DELETED_ONE

    cdef int record(
        self, bytes key, bytes row, bint is_deleted, bytes prev, Row* old,
        uint64_t lease,
    ) except -1:
        """Add a change's event, and move its key to another lease if necessary."""
        cdef Writer writer
        pred = blank(varint_size(old.mod), &writer)
        put_varint(&writer, old.mod)
        finish(&writer)
        self.events.append(
            Event(self.boxed_main, self.changes, key, row, is_deleted, prev)
        )
        self.preds.append(pred)
        self.changes += 1
        self.added_bytes += len(row)
        self.moved_bytes += span_of(prev).size
        if lease != old.lease:
            lease_keys = self.overlay.system.setdefault(LEASE_KEY, {})
            if old.lease:
                lease_keys[lease_key(old.lease, key)] = None
            if lease:
                lease_keys[lease_key(lease, key)] = b""
        return 0

    cdef object commit(self):
        """Publish the changes, if there are any; return the store's revision.

        Python: ``write.WriteTxn.commit``.
        """
        if not self.changes:
            return self.main - 1
        revision = self.store.revision = self.boxed_main
        self.overlay.dirty = True
        self.overlay.size += self.added_bytes
        self.overlay.moved += self.moved_bytes
        self.changes = self.added_bytes = self.moved_bytes = 0
        self.main += 1
        self.boxed_main = self.main
        return revision


cdef bytes get_body(op, bytes row):
    """Return the response to a get, without its header.

    Python: ``kv.key_body``.
    """
    if row is None:
        return b""
    if op != RangeQuery(op.key):
        return key_body(op, row)
    return field_of(RANGE_KVS, row) + COUNT_ONE


cdef object apply_grant(store, lessor, request):
    """Create a lease; return the result, or a reason.

    Python: ``apply.apply_grant``.
    """
    lease = request.ID
    ttl = max(request.TTL, lessor.min_ttl_s)
    if not lease or not 0 < ttl <= TTL_MAX_S or lease in lessor:
        return ERROR
    cdef uint64_t bits = <uint64_t><int64_t>lease
    row = two_numbers(LEASE_ROW_ID, bits, LEASE_ROW_TTL, ttl)
    store.system.put(LEASE, lease_key(bits, b""), row)
    lessor.granted(lease, ttl)
    return ApplyResult(0, two_numbers(GRANT_ID, bits, GRANT_TTL, ttl))


cdef inline int compare_numbers(uint64_t stored, int64_t given) noexcept:
    return (<int64_t>stored > given) - (<int64_t>stored < given)


cdef bint read_row(bytes row, bytes key, Row* fields) noexcept:
    """Return whether a row is None, or this key's as ``encode_row`` writes it."""
    cdef Span data = span_of(row)
    cdef Span own_key
    take_field(&data, KV_KEY, &own_key)
    take_number(&data, KV_CREATE, &fields.create)
    take_number(&data, KV_MOD, &fields.mod)
    take_number(&data, KV_VERSION, &fields.version)
    take_field(&data, KV_VALUE, &fields.value)
    take_number(&data, KV_LEASE, &fields.lease)
    if row is None:
        return True
    if data.size or not equals(own_key, span_of(key)):
        return False
    if not fields.create or not fields.mod:
        return False
    # The next version must fit too.
    return 0 < fields.version < <uint64_t>INT64_MAX


cdef bytes encode_row(bytes key, const Row* fields):
    cdef Writer writer
    # HashKV covers these bytes, so zero values are omitted exactly as in etcd.
    cdef size_t size = field_size(len(key)) + number_size(fields.create)
    size += number_size(fields.mod) + number_size(fields.version)
    if fields.value.size:
        size += field_size(fields.value.size)
    if fields.lease:
        size += number_size(fields.lease)
    row = blank(size, &writer)
    put_field(&writer, KV_KEY, span_of(key))
    put_number(&writer, KV_CREATE, fields.create)
    put_number(&writer, KV_MOD, fields.mod)
    put_number(&writer, KV_VERSION, fields.version)
    if fields.value.size:
        put_field(&writer, KV_VALUE, fields.value)
    if fields.lease:
        put_number(&writer, KV_LEASE, fields.lease)
    finish(&writer)
    return row


cdef bytes op_response(uint8_t tag, uint64_t revision, bytes body):
    """Encode an element of ``responses``, whose header has only a revision."""
    cdef Writer writer
    cdef size_t header_size = number_size(revision)
    cdef size_t size = field_size(header_size) + len(body)
    element = blank(field_size(field_size(size)), &writer)
    put_number(&writer, TXN_RESPONSES, field_size(size))
    put_number(&writer, tag, size)
    put_number(&writer, RESPONSE_HEADER, header_size)
    put_number(&writer, HEADER_REVISION, revision)
    put_span(&writer, span_of(body))
    finish(&writer)
    return element


cdef bytes field_of(uint8_t tag, bytes content):
    cdef Writer writer
    field = blank(field_size(len(content)), &writer)
    put_field(&writer, tag, span_of(content))
    finish(&writer)
    return field


cdef bytes two_numbers(
    uint8_t first_tag, uint64_t first, uint8_t second_tag, uint64_t second
):
    cdef Writer writer
    message = blank(number_size(first) + number_size(second), &writer)
    put_number(&writer, first_tag, first)
    put_number(&writer, second_tag, second)
    finish(&writer)
    return message


cdef bytes lease_key(uint64_t lease, bytes key):
    """Return ``lease_key_prefix(lease) + key``."""
    cdef Writer writer
    row_key = blank(LEASE_ID_BYTES + len(key), &writer)
    # With the sign flipped, negative IDs sort first.
    put_big_endian(&writer, lease ^ (<uint64_t>1 << SIGN_BIT), LEASE_ID_BYTES)
    put_span(&writer, span_of(key))
    finish(&writer)
    return row_key
