"""Text files and TOML have limits, and take linear time below them."""

import tracemalloc

import pytest

from revstore.common import text_files
from revstore.common.text_files import parse_toml, read_text
from revstore.errors import ConfigError

NESTINGS = {
    "dotted key": lambda n: "a" + ".a" * (n - 1) + " = 1",
    "quoted key": lambda n: "a" + ' . "\\""' * (n - 1) + " = 1",
    "table": lambda n: "[a" + ".'a'" * (n - 2) + "]",
    "table and key": lambda n: "[a" + ".a" * (n - 3) + "]\na.a = 1",
    "arrays": lambda n: "a = " + "[" * (n - 1) + "]" * (n - 1),
    "inline tables": lambda n: "a = " + "{a = " * (n - 1) + "1" + "}" * (n - 1),
}


@pytest.mark.parametrize("name", NESTINGS)
def test_toml_has_a_depth_limit(name):
    """Each way to nest counts alike. A key of 35 kB took 1.2 GB."""
    assert parse_toml(NESTINGS[name](32), "in")
    for depth in (33, 20_000):
        with pytest.raises(ConfigError, match="in is nested more than 32 levels"):
            parse_toml(NESTINGS[name](depth), "in")


@pytest.mark.parametrize(
    "form", ["{} = 1", "\t[[ {} ]]", "a = {{{} = 1}}", "a = {{b = 1, {} = 1}}"]
)
def test_a_deep_key_is_refused_before_it_is_parsed(form):
    """tomllib would need quadratic time, and for some forms quadratic memory."""
    parse_toml("", "in")
    text = "# A comment\n" + form.format("a . " * 2000 + "a")
    tracemalloc.start()
    try:
        with pytest.raises(ConfigError, match="nested"):
            parse_toml(text, "in")
        assert tracemalloc.get_traced_memory()[1] < 100_000
    finally:
        tracemalloc.stop()


def test_dots_in_a_value_or_a_comment_are_no_nesting():
    """The reverse name of an IPv6 address has 34 labels."""
    name = "0." * 32 + "ip6.arpa"
    assert parse_toml(f"# {name}\na = ['{name}']", "in") == {"a": [name]}


def test_large_files_are_refused():
    """Not even an endless one is read to its end."""
    with pytest.raises(ConfigError, match="too large: the limit is 4 MiB"):
        read_text("/dev/zero")
    with pytest.raises(ConfigError, match="too large"):
        parse_toml("#" * (text_files.TOML_CHARACTERS_MAX + 1), "in")


@pytest.mark.slow
@pytest.mark.parametrize(
    "unit", ["\r", " #", " ", '"', "=", "= 1", ". ", '."\\"', ',"', ",a.", "\n "]
)
def test_repetition_takes_linear_time(unit, tmp_path):
    """With a quadratic expression, this would exceed the timeout of every test."""
    (tmp_path / "in").write_text("a" + unit * ((1 << 20) // len(unit)) + "'")
    text = read_text(tmp_path / "in", comments=True)
    with pytest.raises(ConfigError):
        parse_toml(text[: text_files.TOML_CHARACTERS_MAX], "in")
