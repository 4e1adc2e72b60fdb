"""Decoding a request into a plan accepts, rejects and reads bytes as protobuf does."""

from __future__ import annotations

from functools import partial
from random import Random

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import asdict, astuple

from revstore import errors
from revstore.errors import ApiError
from revstore.proto.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from revstore_library.embedded.jobs import encode_puts
from revstore_member.api.kv import decode_range
from revstore_member.state import plans
from revstore_member.state.apply import txn
from revstore_member.state.apply.requests import PARSERS, parse_txn, read_request
from revstore_member.state.apply.validate import check_range_request
from revstore_member.state.plans import PutPlan, make_query, plan_txn
from revstore_member.state.requests import Tag
from tests.support.members.fake import FakeMember
from tests.support.requests import ops
from tests.support.requests.malformed import RequestGenerator
from tests.support.requests.random_kv import KEYS, Generator

FIELDS = {DeleteRangeRequest: "request_delete_range", TxnRequest: "request_txn"}
COMPARE_FIELDS = "key", "range_end", "target", "result"
OPERANDS = "version", "create_revision", "mod_revision", "value", "lease"


def to_op(op):
    if type(op) is PutPlan:
        return RequestOp(request_put=asdict(op))
    return RequestOp() if op is None else RequestOp(**{FIELDS[type(op)]: op})


def outcome(decode, data):
    try:
        return decode(data)
    except (ApiError, DecodeError) as error:
        return type(error), str(error)


def read_plan(tag, data):
    """Decode a client's request, and check that the log gives the same plan."""
    payload, plan = read_request(tag, data, ops_max=1 << 20)
    assert PARSERS[tag](payload) == plan, data
    # A nested transaction is a message, and unknown fields would make it unequal.
    assert getattr(plan, "is_nested", False) or PARSERS[tag](data) == plan, data
    return plan


def samples(kind, count):
    """Yield valid, unusual and malformed messages, each also with one byte changed."""
    random = Random(31)
    for _ in range(count):
        data = RequestGenerator(random).request(kind.DESCRIPTOR)[:2000]
        position = random.randint(0, min(len(data), 12))
        yield data
        yield data[:position] + random.randbytes(1) + data[position + 1 :]


def test_puts():
    """A put's plan has the fields of the message, or both fail in the same way."""
    for data in samples(PutRequest, 500):
        plan, message = (
            outcome(parse, data)
            for parse in (partial(read_plan, Tag.PUT), PutRequest.FromString)
        )
        if type(message) is PutRequest:
            message.DiscardUnknownFields()
            plan = PutRequest(**asdict(plan))
        assert plan == message, data


@pytest.mark.slow
def test_transactions():
    """A transaction can be rebuilt from its plan, whose flags describe it."""
    for data in samples(TxnRequest, 500):
        plan = outcome(partial(read_plan, Tag.TXN), data)
        message = outcome(parse_txn, data)
        if type(message) is not TxnRequest:
            assert plan == message, data
            continue
        message.DiscardUnknownFields()
        plan = plan_txn(message)
        wrapped = [*message.success, *message.failure]
        for compare, expected in zip(plan.compares, message.compare, strict=True):
            *fields, operand = astuple(compare)
            assert fields == [getattr(expected, name) for name in COMPARE_FIELDS]
            operands = [getattr(expected, name) for name in OPERANDS]
            assert operand == dict(enumerate(operands)).get(expected.target, 0)
        assert len(plan.success) == len(message.success)
        for op, expected in zip((*plan.success, *plan.failure), wrapped, strict=True):
            if expected.HasField("request_range"):
                assert op == make_query(expected.request_range), data
            else:
                assert op == expected.request_txn or to_op(op) == expected, data
        kinds = {op.WhichOneof("request") for op in wrapped}
        assert plan.is_read_only == (kinds <= {"request_range"})
        assert plan.is_nested == ("request_txn" in kinds)
        spans = [*message.compare, *(op.request_range for op in wrapped)]
        spans += [op.request_delete_range for op in wrapped]
        assert plan.has_ranges == any(span.range_end for span in spans)


def test_ranges():
    """The shortcut for a lone key agrees with the parser, for every tag and length."""

    def parse(data):
        check_range_request(request := RangeRequest.FromString(data))
        return make_query(request)

    short = [
        bytes([tag, length]) + b"k" * size
        for tag in (0x08, 0x0A, 0x12, 0x8A)
        for length in range(256)
        for size in (0, 1, 2, 127, 128, 129)
    ]
    for data in (*short, *samples(RangeRequest, 300)):
        assert outcome(decode_range, data) == outcome(parse, data), data


SIZES = st.sampled_from([0, 1, *range(118, 130), *range(16372, 16386)])


@pytest.mark.slow
@given(st.lists(st.tuples(SIZES, SIZES), max_size=3))
def test_encoded_puts(sizes):
    """The embedded store logs the same puts that it applies."""
    puts = [PutPlan(b"k" * key, b"v" * value) for key, value in sizes]
    assert list(PARSERS[Tag.TXN](encode_puts(puts)).success) == puts


def test_wide_transaction_is_not_decoded(monkeypatch):
    """Rejecting a request with too many operations takes no time per operation."""
    monkeypatch.setattr(plans, "_plan_branch", None)
    with pytest.raises(ApiError, match=errors.TOO_MANY_OPS.message):
        plan_txn(ops.txn(*[ops.put(b"k")] * 3), 2)


@pytest.mark.slow
def test_small_and_large_execution_agree(monkeypatch):
    """Results do not depend on steps or on prefetching, even for invalid requests."""
    random = Random(31)
    requests = Generator(random)
    with FakeMember() as quick, FakeMember() as slow:
        for member in (quick, slow):
            member.apply(Tag.LEASE_GRANT, LeaseGrantRequest(ID=7, TTL=60), None)
        small = 0
        for _ in range(3000):
            plan = plan_txn(requests.any_txn(quick.store.revision))
            small += plans.is_small(plan)
            if random.random() < 0.2:
                quick.store.layers.prefetch(random.sample(KEYS, random.randrange(5)))
            if random.random() < 0.2:
                quick.store.flushes.flush()
            result = quick.apply(Tag.TXN, plan, None)
            with monkeypatch.context() as patched:
                patched.setattr(txn, "is_small", lambda plan: False)
                assert slow.apply(Tag.TXN, plan, None) == result, plan
        assert small > 500
        assert quick.store.hash_kv() == slow.store.hash_kv()
