"""A seeded generator of certificate chains, CA file entries and revocation lists.

A case starts as a valid chain under a root of its own, and then gets some changes. Each
function below is one kind of change. The seed decides everything but the keys.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from ipaddress import ip_address, ip_network

from tests.support.tls import drafts as d
from tests.support.tls.doors import USERS
from tests.support.tls.drafts import Draft, integer, oid, seq, tlv

HOSTS = ("a.b.test", "127.0.0.9")
"""The allowed host names, where there is such a list."""

KEY_USAGE, ALT_NAMES, BASIC, CONSTRAINTS = (f"2.5.29.{n}" for n in (15, 17, 19, 30))
POLICIES, MAPPINGS, REQUIRE, PURPOSES = (f"2.5.29.{n}" for n in (32, 33, 36, 37))
INHIBIT, ANY_POLICY = "2.5.29.54", "2.5.29.32.0"
SERVER, CLIENT = "1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2"
EMAIL, DNS, URI, IP = 0x81, 0x82, 0x86, 0x87
LOCAL = tlv(IP, bytes([127, 0, 0, 1]))


@dataclass
class Case:
    """A chain, and what the server's files say about it."""

    rng: random.Random
    chain: list[Draft]
    """From the leaf to the root."""
    names: list[bytes]
    """The leaf's alternative names."""
    kinds: list[str] = field(default_factory=list)
    trusted: int = -1
    """The position of the certificate in the CA file."""
    more_trusted: list[bytes] = field(default_factory=list)
    arrange: Callable[[list[bytes]], list[bytes]] = lambda issuers: issuers[:-1]
    spell: Callable[[bytes], bytes] = lambda text: text
    revoked: list[int] = field(default_factory=list)
    damage: Callable[[bytes], bytes] = lambda crl: crl
    crl_days: int = 1
    crl_form: str = ""
    sent: list[bytes] = field(default_factory=list)
    ca_text: bytes = b""

    def pick(self, *options):
        return self.rng.choice(options)

    def any(self) -> Draft:
        return self.rng.choice(self.chain)

    def issuer(self) -> Draft:
        return self.rng.choice(self.chain[1:])

    def below_root(self) -> Draft:
        """Return a certificate that may be unparsable; etcd would not start with it."""
        return self.rng.choice(self.chain[:-1])

    def some(self, *options):
        return self.rng.sample(options, self.rng.randint(1, 2))


def validity(c: Case) -> None:
    start, end = c.pick((-3, -1), (1, 2), (2, -1), (-9000, 20_000), (-1, 0.1))
    c.any().validity = d.moment(start), d.moment(end)


def time_format(c: Case) -> None:
    starts = b"2001010000Z", b"200101000000+0100", b"200101000000", b"201301000000Z"
    long = b"20200101000000Z", b"20200101000000.5Z"
    start = c.pick(*(tlv(23, text) for text in starts), *(tlv(24, t) for t in long))
    c.below_root().validity = start, d.moment(2)


def key_type(c: Case) -> None:
    kinds = "P-384 P-521 Ed25519 RSA-2048 RSA-1024 RSA-e3 P-224 Ed448"
    c.any().key = d.new_key(c.pick(*kinds.split()))


def odd_curve(c: Case) -> None:
    if kind := c.pick("secp256k1", "brainpool", ""):
        c.below_root().key = d.new_key(kind)
    else:
        c.below_root().is_compressed = True


def signature(c: Case) -> None:
    position = c.rng.randrange(len(c.chain))
    c.chain[position].digest = c.pick(*d.DIGESTS, "SHA1")
    if c.pick(True, False):
        c.chain[min(position + 1, len(c.chain) - 1)].key = d.new_key("RSA-2048")
        c.chain[position].pss_salt = c.pick(None, 0, 32, 32, 48)


def forged_signature(c: Case) -> None:
    c.any().signer = d.new_key("P-256")


def serial_number(c: Case) -> None:
    c.below_root().serial = c.pick(0, 1, -1, -(1 << 70), 1 << 170)


def version(c: Case) -> None:
    draft = c.any()
    draft.version = c.pick(1, 1, 2) if draft is c.chain[-1] else c.pick(1, 2, 4)
    if c.pick(True, True, False):
        draft.extensions.clear()


def common_name(c: Case) -> None:
    text = c.pick(*USERS, "ann\0", "ann\0bob", "", "a_b", "x" * 70)
    encodings = {d.BMP: "utf-16-be", d.UNIVERSAL: "utf-32-be", d.T61: "latin-1"}
    tag = c.pick(d.UTF8, d.UTF8, d.PRINTABLE, d.IA5, d.VISIBLE, *encodings)
    own = d.attribute(text.encode(encodings.get(tag, "utf-8")), tag)
    bob, unit = d.attribute(b"bob"), d.attribute(b"ann", kind="2.5.4.11")
    both = seq(tlv(0x31, *c.rng.sample([own, bob], 2)))
    names = d.name(own), d.name(own, bob), d.name(bob, own), d.name(own, unit)
    c.chain[0].subject = c.pick(*names, both, d.name(unit), seq())


def other_attribute(c: Case) -> None:
    value, tag = c.pick(
        (b"a&b*", d.PRINTABLE),
        (b"a@b", d.PRINTABLE),
        (b"\xe4", d.IA5),
        (b"\xe4", d.T61),
        (b"12a", 18),
        (b"\0\1", 3),
        (b"\xff\xfe", d.BMP),
    )
    own = d.attribute(c.pick(*USERS).encode())
    c.below_root().subject = d.name(d.attribute(value, tag, "2.5.4.10"), own)


def issuer_spelling(c: Case) -> None:
    position, text = c.rng.randrange(1, len(c.chain)), b"ca %d" % c.chain[0].serial
    c.chain[position].subject = d.name(d.attribute(text))
    other = c.pick((text, d.PRINTABLE), (text.upper(),), (text + b" ",), (b"x",))
    c.chain[position - 1].issuer_name = d.name(d.attribute(*other))


def self_issued(c: Case) -> None:
    position = c.rng.randrange(1, len(c.chain))
    lower, upper = c.chain[position - 1 : position + 1]
    lower.subject = upper.subject
    for draft, issuer in itertools.pairwise([*c.chain, c.chain[-1]]):
        draft.set("2.5.29.14", tlv(4, b"%d" % draft.serial))
        draft.set("2.5.29.35", seq(tlv(0x80, b"%d" % issuer.serial)))
    if c.pick(True, False):
        c.chain[-1].set(BASIC, seq(d.TRUE, integer(max(len(c.chain) - 3, 0))), True)
    elif c.pick(True, False):
        lower.key = upper.key


def basic_constraints(c: Case) -> None:
    draft = c.any()
    draft.extensions.pop(BASIC, None)
    if value := c.pick(None, None, seq(), seq(d.TRUE), seq(b"\x01\x01\x00")):
        draft.set(BASIC, value, c.pick(True, False))
    elif c.pick(True, False):
        draft.set(KEY_USAGE, tlv(3, b"\x02\x84"))
    else:
        draft.set("2.16.840.1.113730.1.1", tlv(3, b"\x02\x84"))


def path_length(c: Case) -> None:
    c.issuer().set(BASIC, seq(d.TRUE, integer(c.pick(0, 0, 1, 2))), True)


def key_usage(c: Case) -> None:
    bits = c.pick(
        b"\x07\x80", b"\x05\x20", b"\x02\x04", b"\x02\x84", b"\x03\x08", b"\0"
    )
    c.any().set(KEY_USAGE, tlv(3, bits), c.pick(True, False))


def extended_key_usage(c: Case) -> None:
    purposes = c.some(SERVER, CLIENT, CLIENT, "2.5.29.37.0", "1.3.6.1.4.1.311.10.3.3")
    c.any().set(PURPOSES, seq(*map(oid, c.pick(purposes, purposes, purposes, []))))


def other_extension(c: Case) -> None:
    kind, value = c.pick(
        ("1.2.3.4", d.NULL),
        (f"2.25.{1 << 100}", d.NULL),
        ("2.16.840.1.113730.1.1", tlv(3, b"\x02\xc4")),
        ("1.3.6.1.5.5.7.48.1.5", d.NULL),
        ("2.5.29.14", tlv(4, b"id")),
        ("2.5.29.35", seq()),
        ("2.5.29.18", seq(tlv(DNS, b"ca.test"))),
        ("2.5.29.31", seq(seq(tlv(0xA0, tlv(0xA0, tlv(URI, b"http://ca.test")))))),
        ("2.5.29.31", seq(seq(tlv(0xA0, tlv(0xA1, d.attribute(b"crl")))))),
        ("1.3.6.1.5.5.7.1.1", seq(seq(oid("1.2.3"), tlv(URI, b"http://ca.test")))),
    )
    c.below_root().set(kind, value, c.pick(True, False))


def critical_in_root(c: Case) -> None:
    c.chain[-1].set(c.pick("1.2.3.4", "1.3.6.1.5.5.7.48.1.5"), d.NULL, True)


def damaged_extension(c: Case) -> None:
    draft, one = c.below_root(), d.extension("1.2.3.4", d.NULL)
    kinds = (
        KEY_USAGE,
        BASIC,
        CONSTRAINTS,
        POLICIES,
        MAPPINGS,
        REQUIRE,
        PURPOSES,
        INHIBIT,
    )
    if c.rng.random() < 0.7:
        value = c.pick(b"", d.NULL, seq(), seq(d.NULL), b"\x30\x80\0\0", b"\x30\x81\0")
        draft.set(c.pick(*kinds, "2.5.29.31", "1.3.6.1.5.5.7.1.1"), value)
    else:
        flagged = [seq(oid("1.2.3.4"), tlv(1, b), tlv(4)) for b in (b"\0", b"\1")]
        draft.extensions["raw"] = c.pick(one + one, *flagged)


def alt_names(c: Case) -> None:
    hosts = b"A.B.Test *.b.test *.test a.b.test. a*.b.test x.b.test a..test * \xe4.test"
    uris = b"spiffe://b.test/a urn:a:b http://b.test:x http://b.test./ http://[::1]/"
    uris += b" http://b.test/%zz http://u@x.b.test:1/?%zz :a http://a^b/"
    addresses = "127.0.0.9", "127.0.0.1", "::ffff:127.0.0.9", "::1"
    c.names = c.some(
        *(tlv(DNS, host) for host in (*hosts.split(), b"a.b.test\0", b"127.0.0.9")),
        *(tlv(URI, uri) for uri in uris.split()),
        *(tlv(EMAIL, box) for box in (b"a@b.test", b"a@x.b.test", b"a", b"a b@b.test")),
        *(tlv(IP, ip_address(address).packed) for address in addresses),
        tlv(IP, b"\x7f\0\0"),
        tlv(0x88, b"\x2a\x03"),
    ) + c.pick([], [], c.names)


def name_constraints(c: Case) -> None:
    domains = b"b.test", b".b.test", b"test", b"a.b.test", b"B.TEST", b"example", b""
    networks = map(ip_network, ("127.0.0.0/8", "127.0.0.8/30", "::/0"))
    trees = [
        *(tlv(kind, domain) for domain in domains for kind in (DNS, DNS, URI, EMAIL)),
        *(tlv(IP, n.network_address.packed, n.netmask.packed) for n in networks),
        tlv(EMAIL, b"a@b.test"),
        tlv(0xA4, d.name(d.attribute(b"ann"))),
    ]
    draft = c.issuer()
    if draft is not c.chain[-1]:
        trees += tlv(DNS, b"b.test."), tlv(IP, b"\x7f\0\0\1\xff\0\0\xff")
    sides = [tlv(tag, *map(seq, c.some(*trees))) for tag in sorted(c.some(0xA0, 0xA1))]
    draft.set(CONSTRAINTS, seq(*sides), c.pick(True, False))
    if c.pick(True, False):
        alt_names(c)


def constrained_name(c: Case) -> None:
    """Put a name at the edge of a constraint."""
    kind, tree, name = c.pick(
        (DNS, b"a.b.test", b"*.b.test"),
        (DNS, b"b.test", b"ab.test"),
        (DNS, b"b.test", b"a..b.test"),
        (DNS, b".b.test", b"b.test"),
        (URI, b"b.test", b"spiffe://a.b.test/x"),
        (URI, b"b.test", b"spiffe://127.0.0.1/x"),
        (EMAIL, b"b.test", b"a@a.b.test"),
        (EMAIL, b"a@b.test", b"a@B.test"),
    )
    c.names.append(tlv(kind, name))
    side = tlv(c.pick(0xA0, 0xA1, 0xA1), seq(tlv(kind, tree)))
    c.issuer().set(CONSTRAINTS, seq(side), True)


def policies(c: Case) -> None:
    known = "1.2.3.1", "1.2.3.2", ANY_POLICY
    for draft in c.chain:
        if c.rng.random() < 0.85:
            draft.set(POLICIES, seq(*(seq(oid(p)) for p in c.some(*known))))
        if c.rng.random() < 0.6:
            limits = (
                integer(c.pick(0, 0, 1, 2), t) for t in sorted(c.some(0x80, 0x81))
            )
            draft.set(REQUIRE, seq(*limits), True)
        if c.rng.random() < 0.25:
            draft.set(MAPPINGS, seq(seq(*map(oid, c.rng.sample(known, 2)))), True)
        if c.rng.random() < 0.25:
            draft.set(INHIBIT, integer(c.pick(0, 1)), True)


def sent_chain(c: Case) -> None:
    stranger = _draft(c.rng, "stranger", is_ca=True)
    stranger.serial *= c.pick(1, 1, -1)
    extra = stranger.sign(stranger)
    c.revoked += c.pick([], [], [stranger.serial])
    c.arrange = c.pick(
        lambda issuers: issuers,
        lambda issuers: issuers[::-1],
        lambda issuers: issuers[1:],
        lambda issuers: issuers * 2,
        lambda issuers: [extra, *issuers],
        lambda issuers: [*issuers, extra],
    )


def trust_anchor(c: Case) -> None:
    c.trusted = c.rng.randrange(len(c.chain) - 1)


def renewed_root(c: Case) -> None:
    """Trust a second root of the same name, which is expired or has another key."""
    old = replace(c.chain[-1], serial=c.chain[-1].serial + 1)
    if c.pick(True, False):
        old.validity = d.moment(-3), d.moment(-1)
    else:
        old.key = d.new_key("P-256")
    c.more_trusted.append(old.sign(old))


def repaired_root(c: Case) -> None:
    """Also trust an earlier certificate of the root, which Go does not accept."""
    old = replace(c.chain[-1], serial=c.chain[-1].serial + 1, extensions={})
    old.set(KEY_USAGE, tlv(3, b"\x02\x04"))
    c.more_trusted.append(old.sign(old))


def other_address(c: Case) -> None:
    c.names = [tlv(IP, bytes([127, 0, 0, 9]))]


def byte_order_mark(c: Case) -> None:
    c.spell = lambda text: b"\xef\xbb\xbf" + text


def ca_file(c: Case) -> None:
    begin, end = b"-----BEGIN CERTIFICATE-----", b"-----END CERTIFICATE-----"
    old, new = c.pick(
        *(
            (begin, prefix + begin)
            for prefix in (b"# ", b"#", b" ", b"\t", b"-", b"\r")
        ),
        *((end, prefix + end) for prefix in (b"# ", b" ")),
        *(
            (line, line + tail)
            for line in (begin, end)
            for tail in (b" \t", b" #", b"-")
        ),
        (begin, b"Subject: old\n\n" + begin),
        (begin, begin + b"\n" + begin),
        (begin, begin + b"\nComment: old\n"),
        (begin, begin.lower()),
        (b"CERTIFICATE", b"OLD CERTIFICATE"),
        (b"END CERTIFICATE", b"END X509 CRL"),
        (end, b""),
        (b"\n" + end, end),
        (b"\nMII", b"\n#MII"),
        (b"\nMII", b"\n  MII"),
        (b"\nMII", b"\n\x0cMII"),
        (b"\n" + end, b"\n=\n" + end),
        *((b"\n", newline) for newline in (b"\r\n", b"\r", b"\n\n", b" ", b"\r\r\n")),
    )
    c.spell = lambda text: text.replace(old, new) + b"\n"


def revocation(c: Case) -> None:
    draft = c.any()
    c.revoked += [draft.serial * c.pick(1, 1, -1) + c.pick(0, 0, 0, 256), 7]
    c.crl_days = c.pick(1, -1)


def damaged_crl(c: Case) -> None:
    c.damage = c.pick(
        lambda crl: b"",
        lambda crl: crl[:-9],
        lambda crl: crl + b"\n",
        lambda crl: b"\n" + crl,
        lambda crl: crl[:-1] + bytes([crl[-1] ^ 1]),
        lambda crl: crl.replace(b"\x02\x01\x01", b"\x02\x01\x02", 1),
        lambda crl: b"# " + d.pem(crl).replace(b"CERTIFICATE", b"X509 CRL"),
    )


def crl_form(c: Case) -> None:
    c.crl_form = c.pick(*d.CRL_FLAWS)


def usual_profile(c: Case) -> None:
    """Add the extensions that real CAs issue."""
    location = tlv(URI, b"http://ca.test/a%20b?c")
    for depth, draft in enumerate(c.chain):
        issuer = c.chain[min(depth + 1, len(c.chain) - 1)]
        draft.set("2.5.29.14", tlv(4, b"%d" % draft.serial))
        draft.set("2.5.29.35", seq(tlv(0x80, b"%d" % issuer.serial)))
        draft.set(KEY_USAGE, tlv(3, b"\x01\x86" if depth else b"\x05\xa0"), True)
        draft.set(BASIC, seq(d.TRUE, integer(depth - 1)) if depth else seq(), True)
        for kind, value in c.some(
            (PURPOSES, seq(oid(SERVER), oid(CLIENT))),
            (POLICIES, seq(seq(oid(f"2.25.{1 << 120}")))),
            ("2.5.29.31", seq(seq(tlv(0xA0, tlv(0xA0, location))))),
            ("1.3.6.1.5.5.7.1.1", seq(seq(oid("1.3.6.1.5.5.7.48.2"), location))),
            ("2.16.840.1.113730.1.13", tlv(d.IA5, b"a comment")),
        ):
            draft.set(kind, value)
    c.names += c.some(location, tlv(URI, b"spiffe://test/a"), tlv(EMAIL, b"a@b.test"))


# fmt: off
CHANGES = (
    usual_profile, usual_profile, usual_profile,
    validity, time_format, key_type, key_type, odd_curve, signature, signature,
    forged_signature, serial_number, version, common_name, common_name, common_name,
    other_attribute, issuer_spelling, self_issued, basic_constraints, path_length,
    key_usage, extended_key_usage, other_extension, other_extension, critical_in_root,
    damaged_extension, alt_names, alt_names, name_constraints, name_constraints,
    constrained_name, policies, policies, sent_chain, trust_anchor, renewed_root,
    ca_file, ca_file, ca_file, revocation, revocation, damaged_crl, crl_form,
    repaired_root, other_address, byte_order_mark,
)
# fmt: on
_UNPARSABLE = {
    *("time_format", "odd_curve", "serial_number", "version", "common_name"),
    *("other_attribute", "other_extension", "damaged_extension", "alt_names"),
    "name_constraints",
}
"""Changes after which only the root may go into the CA file."""


def generate(rng: random.Random, numbers: range, *, from_local: bool) -> Iterator[Case]:
    """Yield signed cases. ``from_local`` keeps the peer port from asking DNS."""
    for number in numbers:
        chain = [_draft(rng, rng.choice(USERS), is_ca=False)]
        issuers = [f"ca {rng.getrandbits(48)}" for _ in range(rng.choice((1, 2, 2, 3)))]
        chain += [_draft(rng, name, is_ca=True) for name in issuers]
        case = Case(rng, chain, [tlv(DNS, HOSTS[0].encode())])
        changes = [CHANGES[number % len(CHANGES)]]
        changes += rng.sample(CHANGES, rng.choice((0, 0, 0, 1, 2)))
        for change in dict.fromkeys(changes):
            change(case)
            case.kinds.append(change.__name__)
        if from_local and any(name[0] == DNS for name in case.names):
            case.names.append(LOCAL)
        if chain[0].version == 3:
            chain[0].set(ALT_NAMES, seq(*case.names), rng.random() < 0.2)
        if chain[-1].version < 3:
            chain[-1].extensions.clear()  # grpcio would skip the rest of the CA file.
        signed = [a.sign(b) for a, b in itertools.pairwise([*chain, chain[-1]])]
        case.sent = [signed[0], *case.arrange(signed[1:])]
        trusted = case.trusted if _UNPARSABLE.isdisjoint(case.kinds) else -1
        case.ca_text = b"".join(map(d.pem, case.more_trusted))
        case.ca_text += case.spell(d.pem(signed[trusted]))
        yield case


def _draft(rng: random.Random, common_name: str, *, is_ca: bool) -> Draft:
    draft = Draft(d.name(d.attribute(common_name.encode())), rng.getrandbits(64), {})
    if is_ca:
        draft.set(BASIC, seq(d.TRUE), True)
    return draft
