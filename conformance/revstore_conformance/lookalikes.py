"""Byte strings and paths that engines and their wrappers tend to treat specially."""

from __future__ import annotations

import base64
import gzip
import marshal
import pickle
import re
import sys
import zlib
from collections.abc import Iterator
from pathlib import Path
from random import Random
from types import CodeType

from revstore_conformance.harness import PluginUnderTest

CONSTANT_BYTES_MAX = 48
FILE_BYTES_MAX = 1 << 16
FILE_WORDS_MAX = 200
DIRECTORY_NAMES = (
    "a b?mode=ro#c%41&d=[e]*{0}'\"$HOME;\\\xe9\u65e5\u672c:%s",
    "-1.log.tmp.wal.db ",
)
TWINS = (
    (b"plumless", b"buckeroo"),  # The same CRC-32.
    (b"aca", b"bab"),  # The same Adler-32.
    (b"Aa", b"BB"),  # The same hash with the multiplier 31.
    (b"key", b"KEY"),
    (b"pad", b"pad "),
    (b"nul\0a", b"nul\0b"),
    (b"1", b"1.0"),
    (b"\xc3\xa9", b"e\xcc\x81"),  # The same letter, composed and decomposed.
    (b"\xef\xac\x81", b"fi"),
    (b"\xc3\x9f", b"ss"),
    (b"bad\xfe", b"bad\xff"),
    (b"a\r\nb", b"a\nb"),
    (b'{"a": 1, "b": 2}', b'{"b":2,"a":1}'),
    (b"x" * 2100 + b"a" + b"x" * 2100, b"x" * 2100 + b"b" + b"x" * 2100),
)
"""Different strings that some comparison takes for equal."""
_TEXTS = rb"""
    0 -0 00 01 007 +1 -1 2 10 1e3 1000 0x10 1_0 .5 0.50 NaN inf 9007199254740993
    9223372036854775808 18446744073709551615 2020-01-01 2020-01-01T00:00:00Z
    null NULL None nil true True false undefined \N "" '' "a" b'a' x'00' [] {} [1] {0}
    a% a_ a* a? a.b a_b axb [a] [a-z] .* ^a$ %s %00 %2F \0 \x00 \n a\ &amp; ${a} :a ?1
    it's ';-- /*a*/ a,b a;b a:b a|b a=b a/b a//b a/b/ /a a/./b a/../b .. CON YQ== 61
    /registry/pods/default/a compact_rev_key alpha alpha: alpha/a beta:a !beta!a
""".split()
_NAMES = b"deleted tombstone meta version format seq count size head last end".split()
_MAGIC = [
    "1f8b08",
    "789c",
    "7801",
    "78da",
    "28b52ffd",
    "04224d18",
    "425a6839",
    "fd377a585a00",
    "ff060000734e61507059",
    "504b0304",
    "8002",
    "8004",
    "8005",
    "efbbbf",
    "fffe",
    "feff",
    "c080",
    "eda080",
    "f09f9880",
    "f48fbfbf",
    "e280a8",
    "c2a0",
    "deadbeef",
    "cafebabe",
    "dec0efbe",
    "377f0682",
    "6b387300",
    "00ff",
    "ff00",
    "0001",
    "0100",
    "0d0a",
    "28b52ffd200109000061",
    "04224d18604082010000806100000000",
]
"""In hexadecimal: the starts of file formats, byte order marks, and unusual UTF-8."""
_AFFIXES = b"\0\x01\xff\n\r\t /\\=t"


def lookalikes(
    harness: PluginUnderTest, plugin: object, directory: Path
) -> list[bytes]:
    """Return distinct, sorted strings: common ones, and those of this plugin.

    A plugin's own markers cannot be guessed, so they are taken from its code, and from
    the files in ``directory``.
    """
    markers = {*map(bytes.fromhex, _MAGIC), *_plugin_constants(harness, plugin)}
    words = {*_common_words(), *markers}
    for marker in markers:
        words |= {marker + b"12345678", b"a" + marker}
        if not harness.subject.quick:
            words |= {marker * 2, b"a" + marker + b"b", marker.ljust(1100, b"x")}
    names = set[bytes]()
    for content in file_contents(directory):
        words |= {content[:size] for size in (4, 8, 16, 32, 512, None)}
        words |= {content[-size:] for size in (4, 8, 48)}
        names.update(re.findall(rb"[!-~]{4,32}", content))
    count = min(len(names), harness.scaled(FILE_WORDS_MAX))
    return sorted({*words, *Random(harness.seed).sample(sorted(names), count)})


def file_contents(directory: Path) -> list[bytes]:
    """Return the start of each file that has data, without preallocated space."""
    contents = []
    for path in filter(Path.is_file, sorted(directory.rglob("*"))):
        with path.open("rb") as file:
            content = file.read(FILE_BYTES_MAX)
        if used := len(content.rstrip(b"\0")):
            contents.append(content[: used + 16])  # A record may end with zeros.
    return contents


def unusual_directories(harness: PluginUnderTest) -> Iterator[Path]:
    """Yield new directories, and check that nothing is created beside them."""
    for name in DIRECTORY_NAMES:
        directory = harness.new_directory() / name
        # As on a mount point that a server uses.
        (directory / "lost+found").mkdir(parents=True)
        (directory / "directory.id").write_bytes(b"1\n")
        yield directory
        strays = [path.name for path in directory.parent.iterdir() if path != directory]
        assert not strays, f"a store in {name!r} created {strays} beside it"
        assert (directory / "directory.id").exists(), "directory.id was deleted"


def _common_words() -> Iterator[bytes]:
    yield from (b"", b"SQLite format 3\0", *_TEXTS)
    for pair in TWINS:
        yield from pair
    for byte in range(256):
        yield from (bytes([byte]), bytes([byte, byte]))
    for byte in _AFFIXES:
        yield from (form % byte for form in (b"%cab", b"a%cb", b"ab%c"))
    for name in _NAMES:
        for form in (b"%s", b"__%s__", b"\0%s", b"<%s>"):
            yield from (form % name, form % name.upper())
    for size in (3, 4, 8, 12, 16, 32, 512, 4096, 9000):
        yield from (bytes(size), b"\xff" * size, (1).to_bytes(size), b"a" + bytes(size))
    # A wrapper may encode only what is long, or only what shrinks.
    for plain in (b"", b"text " * 400, Random(0).randbytes(5000)):
        yield from (plain, zlib.compress(plain), gzip.compress(plain, mtime=0))
        yield from (pickle.dumps(plain), marshal.dumps(plain), base64.b64encode(plain))
        yield len(plain).to_bytes(4) + zlib.crc32(plain).to_bytes(4) + plain
    yield pickle.dumps(None)
    yield bytes.fromhex("9d0ad96d")  # Its CRC-32 is zero.


def _plugin_constants(harness: PluginUnderTest, plugin: object) -> Iterator[bytes]:
    classes = type(plugin).__mro__
    owners = {harness.subject.module, *(cls.__module__ for cls in classes)}
    owners -= sys.stdlib_module_names
    packages = {n.rpartition(".")[0] for n in owners if not n.startswith("revstore.")}
    packages.discard("")
    for name, module in list(sys.modules.items()):
        if name in owners or name.rpartition(".")[0] in packages:
            yield from _namespace_constants(module)
            # Literals inside functions are only in the code.
            if get_code := getattr(module.__loader__, "get_code", None):
                yield from _constants(get_code(name))
    for owner in (plugin, *classes):
        yield from _namespace_constants(owner)


def _namespace_constants(owner: object) -> Iterator[bytes]:
    for name, value in list(getattr(owner, "__dict__", {}).items()):
        if not name.startswith("__"):
            yield from _constants(value)


def _constants(value: object) -> Iterator[bytes]:
    match value:
        case bytes() if len(value) <= CONSTANT_BYTES_MAX:
            yield value
        case str() if " " not in value:  # Others are messages and queries.
            yield from _constants(value.encode(errors="replace"))
        case int() if 1 << 15 <= value < 1 << 64 and value.bit_count() > 4:
            packed = value.to_bytes((value.bit_length() + 7) // 8)
            yield from (packed, packed[::-1])
        case CodeType():
            yield from _constants(value.co_consts)
        case tuple() | frozenset():
            for item in value:
                yield from _constants(item)
        case _:
            pass
