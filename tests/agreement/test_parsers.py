"""A request means the same under protobuf's native and pure-Python parsers."""

import sys
from contextlib import suppress
from random import Random

import pytest
from google.protobuf.message import DecodeError

from revstore.proto import rpc_pb2
from revstore.proto.tags import tag, wrap
from revstore.requests import Tag
from revstore.state.apply.requests import PARSERS, read_request
from revstore.state.apply.wire import TXN_DEPTH_MAX
from tests.agreement.encodings import odd_encoding
from tests.agreement.requests import TAGS, Requests
from tests.support.process import run_command

SUCCESS = tag(rpc_pb2.TxnRequest, "success")
PUT, TXN = (tag(rpc_pb2.RequestOp, f"request_{kind}") for kind in ("put", "txn"))
FATAL_TO_ETCD = b"\x78" + b"\xff" * 9 + b"\x7f"
"""An unknown field with a varint of 70 bits, which only etcd's parser rejects."""


def test_odd_encodings_have_the_plain_meaning():
    """In the log they give the plain request, and from a client its plain bytes."""
    random = Random(1)
    requests = Requests(random)
    accepted = 0
    for _ in range(200):
        _, request, _ = requests.next()
        if kind := TAGS.get(type(request).__name__):
            plain, odd = request.SerializeToString(), odd_encoding(request, random)
            assert PARSERS[kind](odd) == PARSERS[kind](plain), odd
            with suppress(DecodeError):  # The native parser has tighter limits.
                assert read_request(kind, odd, 128)[0] == plain, odd
                accepted += 1
    assert accepted > 100


@pytest.mark.parametrize("depth", [0, 24, 25, 30, 31, 32, 49, 50, TXN_DEPTH_MAX])
def test_unknown_fields_are_never_proposed(depth):
    """They are dropped at every depth, because etcd panics at what it cannot parse."""

    def nest(put):
        txn = wrap(SUCCESS, wrap(PUT, put))
        for _ in range(depth):
            txn = wrap(SUCCESS, wrap(TXN, txn))
        return txn

    put = rpc_pb2.PutRequest(key=b"k").SerializeToString()
    assert read_request(Tag.TXN, nest(put + FATAL_TO_ETCD), 128)[0] == nest(put)


@pytest.mark.slow
def test_repeated_nested_transaction_keeps_its_released_meaning():
    """Release 0.4 parsed this level by level, where the last occurrence wins."""
    too_deep = b"\x7b" * 150 + b"\x7c" * 150
    first = wrap(SUCCESS, wrap(PUT, b"\x0a\x01k")) + too_deep
    logged = wrap(SUCCESS, wrap(TXN, first) + wrap(TXN, b""))
    assert list(PARSERS[Tag.TXN](logged).success) == [rpc_pb2.TxnRequest()]


@pytest.mark.slow
def test_pure_python_parser():
    """The tests above also pass with the parser that pip installs on musl."""
    variable = "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python"
    pytest_command = (sys.executable, "-m", "pytest", "-m", "not slow", __file__)
    assert " passed" in run_command("env", variable, *pytest_command)
