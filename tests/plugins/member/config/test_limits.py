"""Configuration is read up to its limits, and refused beyond them."""

import json
import tracemalloc
from contextlib import suppress

import pytest

from revstore.common.durations import parse_duration
from revstore.common.quantities import parse_integer, parse_size
from revstore.common.url_secrets import split_url
from revstore.common.urls import same_urls
from revstore.errors import ConfigError
from revstore.redaction import add_argument_secrets
from revstore_member.server.config import limits
from revstore_member.server.config.formats import Format, parse_value
from revstore_member.server.config.load import load_config

VALUES, CHARACTERS = "limit is 10,000 values", "limit is 4,194,304 characters"


def each(form, count):
    return "".join(form.format(n, n + 1) for n in range(count))


def load(tmp_path, name, text):
    (tmp_path / name).write_text(text)
    return load_config({}, {}, tmp_path / name).config


EXPANDING = {
    "merges.yml": (
        f"a: &a {{{each('k{}: 1,', 900)}}}\nb: [{'{<<: *a},' * 900}]",
        VALUES,
    ),
    "doubling.yml": ("a0: &a0 x\n" + each("a{1}: &a{1} [*a{0}, *a{0}]\n", 60), VALUES),
    "overridden.yml": (f"a: &a {{{'k: 1,' * 900}}}\nb: [{'*a,' * 900}]", VALUES),
    "later document.yml": ("name: a\n---\n" + "- 1\n" * 10_000, VALUES),
    "directives.yml": (each("%TAG !a{}! b\n", 10_001) + "---\nname: a", VALUES),
    "list.json": (json.dumps({"cors": ["a"] * 10_000}), VALUES),
    "list.toml": (f"[server]\ncors = {['a'] * 10_000}", VALUES),
    "texts.yml": (f"a: &a {'x' * 9000}\ncors: [{'*a,' * 900}]", CHARACTERS),
    "tags.yml": (f"%TAG ! {'x' * 9000}\n---\ncors: [{'!a b,' * 900}]", CHARACTERS),
    "key.yml": (f"? {'x' * 9000}\n: {{{each('k{}: 1,', 900)}}}", CHARACTERS),
    "table.toml": (f"[backend.{'x' * 9000}]\n" + each("k{}=1\n", 900), CHARACTERS),
    "value.yml": ("name: " + "x" * 131_073, "131,072 characters in one value"),
    "value.toml": (f"[server]\nname = '{'x' * 131_073}'", "in one value"),
    "integer.toml": ("[backend.lmdb]\nmap_bytes = 0x" + "f" * 9000, "64 bits"),
    "nested.json": ('{"a": ' * 900, "nested too deeply; the limit is 64 levels"),
    "chain.yml": ("a0: &a0 x\n" + each("a{1}: &a{1} [*a{0}]\n", 65), "too deeply"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", EXPANDING)
def test_files_beyond_a_limit_are_refused(tmp_path, name):
    """The message names the file and the limit, before anything is expanded."""
    text, message = EXPANDING[name]
    tracemalloc.start()
    try:
        with pytest.raises(ConfigError, match=f"{name}.*{message}"):
            load(tmp_path, name, text)
        assert tracemalloc.get_traced_memory()[1] < 20 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("name", "form", "containers"),
    [("a.yml", "cors: {}", 2), ("a.toml", "[server]\ncors = {}", 3)],
)
def test_the_limit_on_values_is_exact(tmp_path, monkeypatch, name, form, containers):
    """Lists and mappings count, and keys do not."""
    monkeypatch.setattr(limits, "VALUES_MAX", 20)
    origins = [f"https://h{n}" for n in range(20 - containers)]
    assert load(tmp_path, name, form.format(origins)).cors == tuple(origins)
    with pytest.raises(ConfigError, match="20 values"):
        load(tmp_path, name, form.format([*origins, "https://last"]))


LONG = 1_000_000
LINEAR = {
    "duration": lambda: parse_duration("1" * LONG),
    "integer": lambda: parse_integer("1" * LONG + "!"),
    "size": lambda: parse_size("1" * LONG + "!"),
    "token": lambda: parse_value(Format.TOKEN, f"jwt,a{' ' * LONG}b"),
    "slashes": lambda: split_url("s3:" + "/" * LONG),
    "parameter": lambda: split_url("a?" + "key" * (LONG // 3)),
    "password": lambda: add_argument_secrets(["://a:" * (LONG // 5)]),
    "URLs": lambda: same_urls(
        *(each("http://h{}:1 ", count).split() for count in (20_000, 20_001)), {}
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", LINEAR)
def test_long_values_end(name):
    """In quadratic time, each of these would take minutes or hours."""
    with suppress(ValueError):
        LINEAR[name]()
