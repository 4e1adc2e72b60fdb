"""A request means the same under protobuf's native and pure-Python parsers."""

import sys
from contextlib import suppress
from random import Random

import pytest
from google.protobuf.internal import api_implementation
from google.protobuf.message import DecodeError

from revstore.proto import rpc_pb2
from revstore.proto.tags import tag, wrap
from revstore_member.state.apply import wire
from revstore_member.state.apply.requests import PARSERS, parse_txn, read_request
from revstore_member.state.apply.wire import TXN_DEPTH_MAX
from revstore_member.state.requests import Tag
from tests.etcd.agreement.encodings import odd_encoding
from tests.support.process import run_command
from tests.support.requests.random_logged import TAGS, Requests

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


@pytest.mark.parametrize(
    ("oddity", "is_merged"),
    [
        (b"", True),
        (b"\x7b" * 98 + b"\x7c" * 98, True),
        (b"\x7b" * 99 + b"\x7c" * 99, False),
        (b"\x7a" + b"\x80" * 4 + b"\0", True),
        (b"\x7a" + b"\x80" * 5 + b"\0", False),
        (b"\xff", False),
    ],
    ids=["none", "deep", "too-deep", "padded", "overpadded", "malformed"],
)
def test_repeated_nested_transaction_keeps_its_released_meaning(oddity, is_merged):
    """If the native parser rejects the whole, release 0.4 takes the last occurrence."""
    first = wrap(SUCCESS, wrap(PUT, b"\x0a\x01k")) + oddity
    logged = wrap(SUCCESS, wrap(TXN, first) + wrap(TXN, b""))
    (nested,) = PARSERS[Tag.TXN](logged).success
    assert bool(nested.success) == is_merged


@pytest.mark.slow
@pytest.mark.skipif(api_implementation.Type() == "python", reason="no native parser")
def test_own_reader_equals_the_native_parser(long_run):
    """It gives the same transaction for all that release 0.4 could have proposed."""
    random = Random(2)
    requests = Requests(random)
    compared = 0
    while compared < (30_000 if long_run else 300):
        request = requests.next()[1]
        if type(request) is not rpc_pb2.TxnRequest:
            continue
        odd = bytearray(odd_encoding(request, random))
        if odd and random.random() < 0.3:
            odd[random.randrange(len(odd))] = random.randrange(256)
        logged = wrap(SUCCESS, wrap(TXN, bytes(odd)) + wrap(TXN, b""))
        native = wire.encode(parse_txn(logged))
        assert wire.encode(wire.read(rpc_pb2.TxnRequest, logged)) == native, logged
        compared += 1


@pytest.mark.slow
def test_pure_python_parser():
    """The tests above also pass with the parser that pip installs on musl."""
    variable = "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python"
    pytest_command = (sys.executable, "-m", "pytest", "-m", "not slow", __file__)
    assert " passed" in run_command("env", variable, *pytest_command)
