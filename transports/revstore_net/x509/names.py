"""Alternative names and name constraints (RFC 5280, 4.2.1.6 and 4.2.1.10).

The parsers raise ValueError.
"""

from __future__ import annotations

import re
from ipaddress import IPv6Address, ip_address
from typing import NamedTuple

from revstore.interfaces.plugin_tools import normalize_ip
from revstore_net.x509.der import CONSTRUCTED, CONTEXT, Reader

EMAIL, DNS, URI, IP = (CONTEXT + number for number in (1, 2, 6, 7))
KINDS = (EMAIL, DNS, URI, IP)
"""The kinds of names that are checked; others are ignored."""

_LABELS = r"[!-\-/-~]+(?:\.[!-\-/-~]+)*"
_DOMAIN = re.compile(f"(?:{_LABELS})?")
_ATOM = r"[\w!#$%&'*+/=?^`{|}~-]+"
_MAILBOX = re.compile(rf"({_ATOM}(?:\.{_ATOM})*)@({_LABELS})", re.ASCII)
_URI = re.compile(
    r"""
    (?: [a-z][a-z0-9+.-]*: | (?![^/?#]*:) )
    (?: //
        (?: [\w.~!$&'()*+,;=:%@-]*@ )?
        (?P<host> \[[0-9a-f.]*:[0-9a-f:.]*\] | [\w.~!$&'()*+,;=<>"-]* )
        (?: :[0-9]* )? (?= [/?#] | \Z )
      | (?!//) )
    [ -~]*
    """,
    re.ASCII | re.IGNORECASE | re.VERBOSE,
)
_BAD_ESCAPE = re.compile(r"%(?![0-9a-fA-F]{2})")


class Name(NamedTuple):
    """A name, or a subtree in a constraint."""

    kind: int
    value: bytes

    def __str__(self) -> str:
        if self.kind == IP:
            return str(ip_address(self.value))
        return self.value.decode("ascii")


class Constraints(NamedTuple):
    """The subtrees in which a CA may and may not issue names."""

    permitted: tuple[Name, ...]
    excluded: tuple[Name, ...]

    def allows(self, name: Name) -> bool:
        """Return whether a name is well-formed and within the constraints."""
        permitted = [tree.value for tree in self.permitted if tree.kind == name.kind]
        excluded = [tree.value for tree in self.excluded if tree.kind == name.kind]
        if name.kind == IP:
            address = ip_address(name.value)
            if isinstance(address, IPv6Address) and address.ipv4_mapped:
                return not permitted and not excluded  # It belongs to both families.
        elif _domain_of(name) is None:
            return False
        if permitted and not any(_contains(tree, name) for tree in permitted):
            return False
        return not any(_contains(t, name) or _overlaps(t, name) for t in excluded)


def parse_alt_names(reader: Reader) -> tuple[Name, ...]:
    """Return the names of the kinds in ``KINDS``."""
    names, sequence = [], reader.enter()
    while sequence:
        name = Name(*sequence.any())
        if name.kind in KINDS:
            text = str(name)  # Checks the alphabet, or an address's length.
            if name.kind == URI and _uri_host(text) is None:
                raise ValueError(f"the URI {text!r} is invalid")
            names.append(name)
    return tuple(names)


def parse_constraints(reader: Reader) -> Constraints:
    """Return all subtrees, including those of other kinds."""
    parts = reader.enter()
    permitted, excluded = (
        tuple(map(_subtree, parts.enter(tag).each())) if parts.has(tag) else ()
        for tag in (CONSTRUCTED, CONSTRUCTED + 1)
    )
    if reader or parts or not (permitted or excluded):
        raise ValueError("its name constraints are empty or damaged")
    return Constraints(permitted, excluded)


def _subtree(reader: Reader) -> Name:
    tree = Name(*reader.any())
    is_valid = True
    if tree.kind == IP:
        mask = tree.value[len(tree.value) // 2 :]
        bits = "".join(f"{byte:08b}" for byte in mask)
        is_valid = len(tree.value) in (8, 32) and "01" not in bits
    elif tree.kind == EMAIL and b"@" in tree.value:
        is_valid = bool(_MAILBOX.fullmatch(str(tree)))
    elif tree.kind in KINDS:
        text = str(tree)
        is_valid = text != "." and bool(_DOMAIN.fullmatch(text.removeprefix(".")))
        is_valid &= tree.kind != URI or not normalize_ip(text)
    if not is_valid:
        raise ValueError(f"the name constraint {tree.value!r} is invalid")
    return tree


def _uri_host(uri: str) -> str | None:
    """Return a URI's host, which may be empty, or None if the URI is invalid."""
    match = _URI.fullmatch(uri)
    if not match or _BAD_ESCAPE.search(re.sub(r"\?[^#]*", "", uri, count=1)):
        return None
    host = match["host"] or ""
    is_valid = normalize_ip(host) if host.startswith("[") else _DOMAIN.fullmatch(host)
    return host if is_valid else None


def _domain_of(name: Name) -> str | None:
    """Return the domain that constraints apply to, or None if there is none."""
    text = str(name).lower()
    if name.kind == EMAIL:
        mailbox = _MAILBOX.fullmatch(text)
        return mailbox[2] if mailbox else None
    if name.kind == URI:
        host = _uri_host(text)
        return host if host and not normalize_ip(host) else None
    return text if _DOMAIN.fullmatch(text) else None


def _contains(tree: bytes, name: Name) -> bool:
    if name.kind == IP:
        size = len(name.value)
        base, mask = int.from_bytes(tree[:size]), int.from_bytes(tree[size:])
        return len(tree) == 2 * size and not (int.from_bytes(name.value) ^ base) & mask
    if name.kind == EMAIL and b"@" in tree:
        same_user = tree.partition(b"@")[0] == name.value.partition(b"@")[0]
        return same_user and tree.lower() == name.value.lower()
    domain, suffix = _domain_of(name) or "", tree.decode().lower()
    if not suffix or suffix.startswith("."):
        return domain.endswith(suffix)
    return f".{domain}".endswith(f".{suffix}")


def _overlaps(tree: bytes, name: Name) -> bool:
    """Return whether a wildcard could stand for the subtree's own name."""
    domain = "" if name.kind == IP else _domain_of(name) or ""
    parent = tree.decode("latin-1").lower().partition(".")[2]
    return domain.startswith("*") and domain.partition(".")[2] == parent != ""
