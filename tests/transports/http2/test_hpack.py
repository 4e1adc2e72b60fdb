"""HPACK, checked against the RFC 7541 examples and the hpack library."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import hpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from revstore_http2.errors import HeaderListTooLargeError, HpackError
from revstore_http2.hpack import Decoder, Fields, encode_plain

REQUEST: Fields = [
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":path", b"/etcdserverpb.KV/Put"),
    (b":authority", b"127.0.0.1:2379"),
    (b"content-type", b"application/grpc"),
    (b"user-agent", b"grpc-go/1.26.0"),
    (b"te", b"trailers"),
]

NAMES = st.one_of(
    st.sampled_from(
        [b":path", b":status", b"content-type", b"te", b"token", b"grpc-timeout"]
    ),
    st.binary(min_size=1, max_size=12),
)
VALUES = st.one_of(
    st.sampled_from([b"", b"/", b"200", b"5S", b"4999875u", b"application/grpc"]),
    st.binary(max_size=40),
    st.integers(1, 400).map(lambda size: b"v" * size),
)
LISTS = st.lists(st.tuples(NAMES, VALUES), max_size=8)


def reference_decode(decoder: hpack.Decoder, block: bytes) -> Fields:
    fields: Any = decoder.decode(block, raw=True)
    return [(bytes(name), bytes(value)) for name, value in fields]


def decode(decoder: Decoder, block: bytes) -> Fields:
    """Decode a block, putting the separately stored timeout back in place."""
    return [
        (field.name, (decoder.timeout or b"") if field.is_timeout else field.value)
        for field in decoder.decode(block).fields
    ]


def compare_decoders(blocks: list[bytes]) -> None:
    """Assert that both decoders agree, up to the first block that either rejects.

    Our decoder is stricter about integer and list sizes, while the library is stricter
    about table size updates.
    """
    ours, reference = Decoder(), hpack.Decoder()
    with suppress(HpackError, hpack.HPACKError):
        for block in blocks:
            actual, expected = decode(ours, block), reference_decode(reference, block)
            assert actual == expected or not at_most_one_deadline(expected)


def at_most_one_deadline(pairs: Fields) -> bool:
    """Return True unless grpc-timeout is repeated (the last value would win)."""
    return sum(name == b"grpc-timeout" for name, _ in pairs) <= 1


RFC_EXAMPLES = {
    "C.3": (
        "828684410f7777772e6578616d706c652e636f6d",
        "828684be58086e6f2d6361636865",
        "828785bf400a637573746f6d2d6b65790c637573746f6d2d76616c7565",
    ),
    "C.4": (
        "828684418cf1e3c2e5f23a6ba0ab90f4ff",
        "828684be5886a8eb10649cbf",
        "828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf",
    ),
    "C.6": (
        "3fe101",  # This example assumes a 256-byte table.
        "488264025885aec3771a4b6196d07abe941054d444a8200595040b8166e082a62d1bff"
        "6e919d29ad171863c78f0b97c8e9ae82ae43d3",
        "4883640effc1c0bf",
        "88c16196d07abe941054d444a8200595040b8166e084a62d1bffc05a839bd9ab77ad94"
        "e7821dd7f2e6c7b335dfdfcd5b3960d5af27087f3672c1ab270fb5291f9587316065c003"
        "ed4ee5b1063d5007",
    ),
}


@pytest.mark.parametrize("section", RFC_EXAMPLES)
def test_rfc_examples(section: str) -> None:
    """The RFC 7541 examples decode the same way as in the library."""
    ours, reference = Decoder(), hpack.Decoder()
    for block in map(bytes.fromhex, RFC_EXAMPLES[section]):
        assert decode(ours, block) == reference_decode(reference, block)


def test_every_huffman_symbol() -> None:
    """All 256 byte values survive Huffman coding."""
    fields = [(b"x", bytes(range(256)))]
    assert decode(Decoder(), hpack.Encoder().encode(fields, huffman=True)) == fields


@pytest.mark.slow
@given(st.lists(LISTS.filter(at_most_one_deadline), max_size=12), st.data())
def test_decodes_library_output(lists: list[Fields], data: st.DataObject) -> None:
    """We decode the library's blocks, including table size updates."""
    encoder, ours = hpack.Encoder(), Decoder()
    for pairs in lists:
        if data.draw(st.booleans()):
            encoder.header_table_size = data.draw(st.sampled_from([0, 60, 200, 4096]))
        sensitive = data.draw(st.booleans())
        fields = [(name, value, sensitive) for name, value in pairs]
        block = encoder.encode(fields, huffman=data.draw(st.booleans()))
        assert decode(ours, block) == pairs
        if block[:1] < b"\x20" or block[:1] >= b"\x40":
            assert len(ours._entries) == len(encoder.header_table.dynamic_entries)


@pytest.mark.slow
@given(LISTS.filter(at_most_one_deadline))
def test_plain_blocks_are_stateless(pairs: Fields) -> None:
    """A plain block neither depends on nor modifies the dynamic table."""
    block = encode_plain(pairs)
    reference, ours = hpack.Decoder(), Decoder()
    for _ in range(2):
        assert reference_decode(reference, block) == pairs
        assert decode(ours, block) == pairs
    assert not reference.header_table.dynamic_entries
    assert not ours._entries


@pytest.mark.slow
@settings(max_examples=300)
@given(
    LISTS.filter(at_most_one_deadline),
    st.lists(st.binary(max_size=30), max_size=3),
    st.data(),
)
def test_mutated_blocks(
    pairs: Fields, garbage: list[bytes], data: st.DataObject
) -> None:
    """On a mutated block, we either agree with the library or raise ``HpackError``."""
    encoder = hpack.Encoder()
    blocks = [encoder.encode(pairs), encoder.encode(pairs)]
    for extra in garbage:
        mutated = bytearray(encoder.encode(pairs))
        offset = data.draw(st.integers(0, len(mutated)))
        mutated[offset : offset + data.draw(st.integers(0, 3))] = extra
        blocks.append(bytes(mutated))
    compare_decoders(blocks)


@given(st.binary(max_size=200))
def test_random_bytes(block: bytes) -> None:
    """Random bytes either decode or raise ``HpackError``."""
    decoder = Decoder()
    with suppress(HpackError):
        decoder.decode(block)
        decoder.decode(block)


MALFORMED_BLOCKS = {
    "index 0": "80",
    "index past the table": "be",
    "long index past the table": "ff00",
    "overlong integer": "ffffffffffffffffffff01",
    "name index past the table": "7e0161",
    "truncated string": "00036162",
    "truncated length": "00",
    "truncated value": "0001610361",
    "padding longer than seven bits": "00016182ff" + "ff",
    "padding with a zero": "0001618100",
    "EOS inside a string": "00016184" + "ffffffff",
    "table larger than allowed": "3fe21f",
    "resize after a field": "8220",
    "truncated resize": "3f",
}


@pytest.mark.parametrize("text", MALFORMED_BLOCKS.values(), ids=MALFORMED_BLOCKS.keys())
def test_malformed_blocks(text: str) -> None:
    """Malformed blocks are rejected (RFC 7541, sections 2.3.3, 4.2, 5, 6)."""
    with pytest.raises(HpackError):
        Decoder().decode(bytes.fromhex(text))


def test_repeated_block_is_cached() -> None:
    """A repeated block returns the same object while the table is unchanged."""
    encoder, decoder = hpack.Encoder(), Decoder()
    decoder.decode(encoder.encode(REQUEST))
    block = encoder.encode(REQUEST)
    first = decoder.decode(block)
    assert decoder.decode(block) is first
    assert block in decoder._dynamic_blocks


def test_insertion_invalidates_cache() -> None:
    """An insertion invalidates only the cached blocks that depend on the table."""
    encoder, decoder = hpack.Encoder(), Decoder()
    decoder.decode(encoder.encode([(b"a", b"1")]))
    assert decoder.decode(b"\xbe").pairs() == [(b"a", b"1")]
    plain = encode_plain([(b"z", b"9")])
    cached = decoder.decode(plain)
    decoder.decode(encoder.encode([(b"b", b"2")]))
    assert decoder.decode(b"\xbe").pairs() == [(b"b", b"2")]
    assert decoder.decode(b"\xbf").pairs() == [(b"a", b"1")]
    assert plain in decoder._static_blocks
    assert decoder.decode(plain) is cached


def test_resize_invalidates_cache() -> None:
    """A cached block becomes invalid once its table entry is evicted."""
    encoder, decoder = hpack.Encoder(), Decoder()
    decoder.decode(encoder.encode([(b"a", b"1")]))
    assert decoder.decode(b"\xbe").pairs() == [(b"a", b"1")]
    decoder.decode(b"\x20")
    with pytest.raises(HpackError):
        decoder.decode(b"\xbe")


@pytest.mark.parametrize("suffix", [b"\x00", b"\x80\x00"])
def test_insertion_invalidates_indexed_name(suffix: bytes) -> None:
    """A literal with a dynamic name index is decoded again after an insertion."""
    encoder, decoder = hpack.Encoder(), Decoder()
    decoder.decode(encoder.encode([(b"aaa", b"1")]))
    block = b"\x0f\x2f\x01x"  # 15 + 47: index 62
    assert decoder.decode(block).pairs() == [(b"aaa", b"x")]
    decoder.decode(encoder.encode([(b"bbb", b"2")]))
    assert decoder.decode(block).pairs() == [(b"bbb", b"x")]
    padded = b"\x0f\x80" + suffix + b"\x01x"  # non-minimal encoding of 15
    assert decoder.decode(padded).pairs() == [(b"accept-charset", b"x")]


def test_deadline_is_stored_separately() -> None:
    """Calls that differ only in their deadline share one ``Headers`` object."""
    encoder, decoder = hpack.Encoder(), Decoder()
    seen = set()
    for index in range(300):
        timeout = b"%du" % (4_999_000 + index)
        block = encoder.encode([*REQUEST, (b"grpc-timeout", timeout)])
        seen.add(decoder.decode(block))
        assert decoder.timeout == timeout
    assert len(seen) == 1
    assert decoder.decode(encode_plain(REQUEST)).size > 0
    assert decoder.timeout is None


CALLS: list[tuple[Fields, Fields]] = [
    (REQUEST, []),
    (REQUEST, [(b"client-api-version", b"3.6.0"), (b"hasleader", b"true")]),
    ([*REQUEST[:2], (b":path", b"/etcdserverpb.KV/Range"), *REQUEST[3:]], []),
    ([], []),
]
TIMEOUTS = st.one_of(
    st.integers(0, 99_999_999).map(lambda micros: b"%du" % micros),
    st.sampled_from([b"5S", b"", b"x" * 130]),
)


@pytest.mark.slow
@settings(max_examples=200)
@given(
    st.sampled_from([4096, 600, 300, 90, 40, 0]),
    st.lists(st.tuples(st.sampled_from(CALLS[:1] * 8 + CALLS), TIMEOUTS), max_size=150),
    st.data(),
)
def test_calls_with_deadlines(
    table_size: int,
    calls: list[tuple[tuple[Fields, Fields], bytes]],
    data: st.DataObject,
) -> None:
    """We agree with the library on a series of calls, even if the last is corrupt."""
    encoder, ours, reference = hpack.Encoder(), Decoder(), hpack.Decoder()
    encoder.header_table_size = table_size
    blocks = []
    for (before, after), timeout in calls:
        pairs = [*before, (b"grpc-timeout", timeout), *after]
        block = encoder.encode(pairs)
        blocks.append(block)
        assert decode(ours, block) == reference_decode(reference, block) == pairs
        assert len(ours._entries) == len(reference.header_table.dynamic_entries)
    mutated = bytearray(blocks.pop() if blocks else b"\x82")
    position = data.draw(st.integers(0, len(mutated) - 1))
    mutated[position] = data.draw(st.integers(0, 255))
    compare_decoders([*blocks, bytes(mutated)])


def test_cached_block_restores_deadline() -> None:
    """A cache hit sets that block's deadline and clears the previous one."""
    decoder = Decoder()
    with_deadline = encode_plain([*REQUEST, (b"grpc-timeout", b"5S")])
    without_deadline = encode_plain(REQUEST)
    for _ in range(2):
        decoder.decode(with_deadline)
        assert decoder.timeout == b"5S"
        decoder.decode(without_deadline)
        assert decoder.timeout is None


def test_oversized_list_keeps_table_in_sync() -> None:
    """An oversized header list is rejected, and the next block still decodes."""
    encoder, decoder = hpack.Encoder(), Decoder(header_list_max=1000)
    bomb = [(b"x", b"v" * 100)] * 10
    with pytest.raises(HeaderListTooLargeError, match="the limit is 1000"):
        decoder.decode(encoder.encode(bomb))
    with pytest.raises(HeaderListTooLargeError):
        decoder.decode(encode_plain([(b"grpc-timeout", b"9" * 2000)]))
    after = [(b"x", b"v" * 100), (b"y", b"w")]
    assert decoder.decode(encoder.encode(after)).pairs() == after


def test_indexed_bomb() -> None:
    """Thousands of references to a large field are rejected (RFC 7541, section 7)."""
    decoder = Decoder()
    decoder.decode(hpack.Encoder().encode([(b"x", b"v" * 400)]))
    with pytest.raises(HeaderListTooLargeError):
        decoder.decode(b"\xbe" * 16_000)
    assert not decoder._lists or len(decoder._lists) == 1


def test_caches_are_bounded() -> None:
    """Blocks, lists and fields that never repeat do not pile up."""
    decoder = Decoder()
    for index in range(2000):
        decoder.decode(encode_plain([(b"x", b"%d" % index)]))
        decoder.decode(hpack.Encoder().encode([(b"y", b"%d" % index)]))
        decoder.decode(b"\xbe\x0f\x2f\x01" + bytes((index % 250,)))
    assert len(decoder._static_blocks) <= 64
    assert len(decoder._dynamic_blocks) <= 64
    assert len(decoder._lists) <= 64
    assert len(decoder._literals) <= 128
    assert decoder._size <= 4096


def test_secrets_are_never_indexed() -> None:
    """A token is sent as a never-indexed literal."""
    (token,) = hpack.Decoder().decode(encode_plain([(b"token", b"s3cret")]))
    assert isinstance(token, hpack.NeverIndexedHeaderTuple)
