"""The text that the console compares and searches."""

import json

import pytest

from revstore_commands.console import value_search, values
from tests.support.stores.kubernetes_values import config_map

pytestmark = pytest.mark.slow

SENTENCE = 'it\'s a "quoted" a&b  in M\u00fcnchen: C:\\x64/bin \U0001f600 end'


def search(value, text):
    text = text.encode().lower()
    return value_search._search_value(
        b"", value, text, value_search._WORD.findall(text)
    )


@pytest.mark.parametrize("sentence", [SENTENCE, SENTENCE[:-6], "refused by peer"])
def test_search_finds_folded_and_escaped_text(sentence):
    """The fold can be at any word, and the match names the field's line."""
    for indent in range(100):
        spec = {"message": "x" * indent + f" {sentence}", "next": "needle&"}
        metadata = {"managedFields": [sentence[::-1]]}
        managed = {"apiVersion": "a/v1", "kind": "A", "metadata": metadata, "s": spec}
        for document, line in ((spec, 2), (managed, 5)):
            value = json.dumps(document).replace("&", r"\u0026").replace("/", r"\/")
            match, _ = search(value.encode(), sentence)
            assert match, (indent, line)
            assert match["line"] in (line, line + 1)
        assert search(value.encode(), sentence[::-1]) == (None, False)


def test_a_value_that_is_not_rendered_is_searched_in_part():
    """Its hex says nothing about the text that it would have."""
    assert search(config_map(b"a"), "mode: b") == (None, False)
    assert search(config_map(b"a") + b"\xff", "mode: a") == (None, True)


def test_a_hidden_word_does_not_change_the_report():
    """The count of partly searched values would give it away."""
    broken = b'{"kind":"Secret","data":{"a":"hunter"'
    assert search(broken, "hunter") == search(broken, "other") == (None, True)


@pytest.mark.parametrize("column", [0, 990, 1200, 5000])
async def test_a_long_line_is_shown_where_it_changed(column):
    """The line stays bounded."""
    old, new = (b"x" * column + word + b"y" * 2000 for word in (b"good", b"BAD"))
    diff = await values.describe_diff(b"", old, new, reveal=False)
    _, removed, added = diff["lines"]
    assert ("good" in removed, "BAD" in added, diff["cut"]) == (True, True, True)
    assert len(added) < values.DIFF_COLUMNS_MAX + 4
