"""Plain puts are read without a parser, and applied in groups."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import Any

import pytest
from google.protobuf.message import DecodeError
from hypothesis import example, given
from hypothesis import strategies as st
from tests.replica.virtual import VirtualShell

from revstore.errors import ApiError
from revstore.proto import rpc_pb2 as r
from revstore.requests import Tag
from revstore.state.apply.entries import RequestEncoder
from revstore.state.apply.puts import read_entry_put, read_put, read_txn_put
from revstore.state.mvcc.records import FIELDS
from revstore.types import ApplyResult

READERS = {Tag.PUT: read_put, Tag.TXN: read_txn_put}
PARSERS = {Tag.PUT: r.PutRequest.FromString, Tag.TXN: r.TxnRequest.FromString}

PUTS = st.builds(
    r.PutRequest,
    key=st.binary(max_size=3) | st.sampled_from([b"k" * 127, b"k" * 128]),
    value=st.binary(max_size=3)
    | st.sampled_from([b"v" * 127, b"v" * 128, b"v" * 16384]),
    lease=st.sampled_from([0, 0, 0, 1]),
    prev_kv=st.sampled_from([False, False, True]),
)


def in_txn(put: r.PutRequest) -> r.TxnRequest:
    """The put as a transaction."""
    return r.TxnRequest(success=[r.RequestOp(request_put=put)])


@given(PUTS, st.integers(0, 12), st.none() | st.integers(0, 255))
@example(r.PutRequest(key=b"k", value=b"v" * 128), 3, 0x80)
def test_fast_path_matches_parser(
    put: r.PutRequest, place: int, byte: int | None
) -> None:
    """For any input, the fast path agrees with the parser or falls back to it."""
    for tag, request in ((Tag.PUT, put), (Tag.TXN, in_txn(put))):
        data = bytearray(request.SerializeToString())
        if byte is not None and place < len(data):
            data[place] = byte
        decoded = READERS[tag](bytes(data))
        try:
            parsed = PARSERS[tag](bytes(data))
        except DecodeError:
            assert decoded is None
            continue
        assert decoded is None or decoded.message() == parsed
        plain = 0 < len(put.key) < 128 and put.value and not (put.lease or put.prev_kv)
        assert byte is not None or (decoded is not None) == bool(plain)


def propose(shell: VirtualShell, tag: Tag, request: Any, plain: bool) -> list[Any]:
    """Propose a request as the API does, or always as a message."""
    decoded = (
        READERS[tag](request.SerializeToString()) if plain and tag in READERS else None
    )
    if decoded is None:
        return shell.propose(tag, request)
    responses: list[ApplyResult | ApiError] = []
    payload = request.SerializeToString()
    shell.replica.propose(tag, payload, decoded, responses.append)
    return responses


def requests(random: Random, count: int) -> list[tuple[Tag, Any]]:
    """Generate mostly plain puts on a few keys, mixed with other requests."""
    generated: list[tuple[Tag, Any]] = []
    for number in range(count):
        key = b"%d" % random.randrange(9)
        put = r.PutRequest(key=key, value=b"v%d" % number)
        alarm = r.AlarmRequest(action=random.choice([1, 2, 2]), memberID=1, alarm=1)  # type: ignore[arg-type]  # numbers for enums
        others = [
            (Tag.DELETE_RANGE, r.DeleteRangeRequest(key=key)),
            (Tag.PUT, r.PutRequest(key=key, prev_kv=True)),
            (Tag.PUT, r.PutRequest(key=key, value=b"v", lease=7)),
            (Tag.ALARM, alarm),
        ]
        generated.append(
            random.choice([(Tag.PUT, put), (Tag.TXN, in_txn(put))])
            if random.random() < 0.9
            else random.choice(others)
        )
    return generated


@pytest.mark.parametrize("seed", range(5))
def test_grouped_puts_match_individual_puts(tmp_path: Path, seed: int) -> None:
    """Another member applies the same entries from the log, and must not differ."""
    outcomes = []
    for plain in (True, False):
        shell = VirtualShell()
        shell.open(tmp_path / str(plain))
        shell.settle()
        shell.propose(Tag.LEASE_GRANT, r.LeaseGrantRequest(ID=7, TTL=1000))
        responses = [
            propose(shell, tag, request, plain)
            for tag, request in requests(Random(seed), 400)
        ]
        shell.settle()
        store = shell.replica.store
        events = store.events(2, 1000, 1 << 20)[0]
        state = (store.hash_kv(), store.applied_index, events)
        outcomes.append(([repr(response) for response in responses], state))
        shell.close()
    assert outcomes[0] == outcomes[1]


def test_failed_put_does_not_fail_its_group(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An internal error has the same effect however a member groups the puts."""
    shell = VirtualShell()
    shell.open(tmp_path)
    shell.settle()
    shell.put(b"bad", b"1")
    shell.settle()

    def broken(row: bytes, position: int) -> Any:
        if b"bad" in row:
            raise ValueError("a bug")
        return FIELDS(row, position)

    monkeypatch.setattr("revstore.state.mvcc.write.FIELDS", broken)
    keys = [b"a", b"a", b"bad", b"b", b"a"]
    puts = [r.PutRequest(key=key, value=b"2") for key in keys]
    responses = [propose(shell, Tag.PUT, put, True) for put in puts]
    shell.settle()
    failed = [isinstance(response[0], ApiError) for response in responses]
    assert failed == [False, False, True, False, False]
    assert shell.replica.store.revision == 2 + 4
    shell.close()


@given(PUTS, st.integers(0, 12), st.none() | st.integers(0, 255))
def test_plain_put_detection(put: r.PutRequest, place: int, byte: int | None) -> None:
    """Plain puts are recognized in entries from any member, including etcd."""
    for tag, request in ((Tag.PUT, put), (Tag.TXN, in_txn(put))):
        payload = bytearray(request.SerializeToString())
        if byte is not None and place < len(payload):
            payload[place] = byte
        data = RequestEncoder(1).encode(tag, bytes(payload))
        assert read_entry_put(data) == READERS[tag](bytes(payload))
        assert read_entry_put(data + b"\x08\x01") is None
        assert read_entry_put(data[:place]) is None
