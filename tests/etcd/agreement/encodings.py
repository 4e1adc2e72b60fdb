"""Unusual encodings of a message, which mean the same to etcd's parser."""

from revstore.proto.varint import varint

VARINT, FIXED64, DELIMITED, GROUP_START, GROUP_END, FIXED32 = range(6)
UNKNOWN_FIELD = 77


def odd_encoding(message, random):
    """Encode a message with padded, repeated, split, reordered and unknown fields."""
    groups = [_field(field, value, random) for field, value in message.ListFields()]
    if random.random() < 0.3:
        groups.append(_unknown(message, random))
    random.shuffle(groups)
    return b"".join(groups)


def _field(field, value, random):
    if field.message_type is not None:
        items = value if field.is_repeated else [value]
        bodies = [odd_encoding(item, random) for item in items]
        if not field.is_repeated and random.random() < 0.1:
            bodies.append(b"")  # A second occurrence is merged into the first.
        return b"".join(_delimited(field.number, body, random) for body in bodies)
    # The last occurrence of a scalar wins.
    is_repeated = random.random() < 0.1
    if isinstance(value, bytes | str):
        body = value.encode() if isinstance(value, str) else value
        bodies = [b"overridden"] * is_repeated + [body]
        return b"".join(_delimited(field.number, body, random) for body in bodies)
    if field.type == field.TYPE_BOOL:
        value = random.choice([1, 2, 1 << 40])
    if field.type == field.TYPE_ENUM:
        value = value % (1 << 32) + random.choice([0, 1 << 32])
    tag = _tag(field.number, VARINT, random)
    return b"".join(tag + _padded(n, random) for n in [9] * is_repeated + [value])


def _unknown(message, random):
    known = [field.number for field in message.DESCRIPTOR.fields]
    number = random.choice([UNKNOWN_FIELD, *known])
    depth = random.choice([1, 1, 2, 150])
    start, end = (_tag(number, kind, random) for kind in (GROUP_START, GROUP_END))
    return random.choice(
        [
            _tag(number, FIXED32, random) + bytes(4),
            _tag(number, FIXED64, random) + bytes(8),
            start * depth + _delimited(1, b"hidden", random) + end * depth,
            _delimited(UNKNOWN_FIELD, b"\xff", random),
            _tag(UNKNOWN_FIELD, VARINT, random) + _padded(1, random),
        ]
    )


def _delimited(number, body, random):
    return _tag(number, DELIMITED, random) + _padded(len(body), random) + body


def _tag(number, wire_type, random):
    return _padded(number << 3 | wire_type, random)


def _padded(number, random):
    shortest = varint(number)
    padding = random.choices([0, 1, 2, 9], [80, 12, 6, 2])[0]
    padding = min(padding, 10 - len(shortest))
    if not padding:
        return shortest
    return (
        shortest[:-1] + bytes([shortest[-1] | 0x80]) + b"\x80" * (padding - 1) + b"\0"
    )
