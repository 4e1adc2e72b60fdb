"""The library reference, which ``make fix`` generates from the source."""

import re
from importlib import import_module

from tests.support.manual import page
from tests.tools.library_reference import MODULES, to_markdown
from tests.tools.reference import library_page

PAGE = "reference/library.md"


def test_page_is_current():
    """To fix, run ``python -m tests.tools.reference``."""
    assert page(PAGE).splitlines() == library_page().splitlines()


def test_every_public_name_is_on_the_page():
    """Each has a heading or a list item in its module's section, or is a module."""
    _, *parts = re.split(r"(?m)^## `(.*)`\n", page(PAGE))
    sections = dict(zip(parts[::2], parts[1::2], strict=True))
    missing = [
        f"{module}.{name}"
        for module in MODULES
        for name in getattr(import_module(module), "__all__", ())
        if f"{module}.{name}" not in sections
        and not re.search(rf"(?m)^(### `{module}\.|- `){name}\b", sections[module])
    ]
    assert missing == ["revstore.__version__"]


def test_links_to_the_page_have_one_target():
    """The links within the page and from the library's guides reach a heading."""
    headings = re.findall(r"(?m)^#+ (.*)", page(PAGE))
    anchors = [re.sub(r"[^\w-]", "", h.lower().replace(" ", "-")) for h in headings]
    assert len(anchors) == len(set(anchors))
    guides = page("library.md") + page("embedding.md")
    links = re.findall(r"\]\(#(.*?)\)", page(PAGE))
    links += re.findall(rf"\]\({PAGE}#(.*?)\)", guides)
    assert set(links) <= set(anchors)


def test_docstrings_become_markdown():
    """Examples are fenced, errors are listed, and only prose is escaped."""
    docstring = (
        "Run ``a < b``, <c>\nand more::\n\n    x = 1\n\n    y = 2\n\n"
        "Raises:\n    AError: one\n        line.\n    BError, CError: two."
    )
    assert to_markdown(docstring) == (
        "Run `a < b`, \\<c> and more:\n\n```python\nx = 1\n\ny = 2\n```\n\n"
        "Raises:\n\n- AError: one line.\n- BError, CError: two."
    )
