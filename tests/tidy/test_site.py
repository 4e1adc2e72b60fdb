"""The site's own steps, which need no Sphinx; ``make docs`` runs the whole build."""

import re
from pathlib import Path

import pytest

from tests.support.repository import REPOSITORY
from tests.tools.site.docstrings import to_rst
from tests.tools.site.links import find_problems
from tests.tools.site.sources import write_sources


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.mark.parametrize(
    ("html", "problem"),
    [
        ('<a href="b.html#here"><a href="#"><a href="https://a.example/">', None),
        ('<a href="c.html">', "dead link c.html"),
        ('<a href="../outside.html">', "dead link ../outside.html"),
        ('<img src="plot.svg">', "dead link plot.svg"),
        ('<a href="b.html#there">', "dead anchor b.html#there"),
        ('<a href="#here">', "dead anchor #here"),
        ('<script src="//a.example/s.js">', "loads //a.example/s.js from another host"),
    ],
)
def test_built_pages_are_checked(html, problem, tmp_path):
    """Only a link may leave the site."""
    files = {"site/a.html": html, "site/b.html": '<p id="here">', "outside.html": ""}
    write(tmp_path, files)
    expected = [f"a.html: {problem}"] if problem else []
    assert find_problems(tmp_path / "site") == expected


def test_remote_fonts_are_reported(tmp_path):
    """Style sheets load nothing from other hosts either."""
    write(tmp_path, {"a.css": "@import url('https://a.example/f'); a {b: url(c.png)}"})
    (problem,) = find_problems(tmp_path)
    assert "loads https://a.example/f" in problem


def test_navigation_and_link_targets_are_generated(tmp_path):
    """The index gives the navigation; modules, sources and folders get pages."""
    files = {
        "README.md": "# r\n[a](core/p/m.py) [b](core) [c](gone.py)\n```\n[d](core)\n```",
        "docs/README.md": "# Index\n## Set up\n[a](reference/a.md#x) [r](../README.md)",
        "docs/reference/a.md": "# A\n[m](../../core/p/m.py)",
        "core/p/m.py": "",
    }
    write(tmp_path / "repository", files)
    root = tmp_path / "sources"
    write_sources(list(map(Path, files)), root, tmp_path / "repository")

    def found(pattern, name):
        return re.findall(pattern, (root / name).read_text(), re.MULTILINE)

    assert found("^/(.*)", "README.md") == ["docs/README.md", "docs/section-set-up.md"]
    assert found("^/(.*)", "docs/section-set-up.md") == ["docs/reference/a.md"]
    assert found("^/(.*)", "docs/reference/a.md") == ["docs/reference/p.m.rst"]
    assert found("automodule:: (.*)", "docs/reference/p.m.rst") == ["p.m"]
    assert found(r"\]\((.*?)\)", "README.md") == [
        *("core/p/m.py.md", "core/folder-contents.md", "gone.py", "core")
    ]
    assert found(r"\]\((.*?)\)", "core/folder-contents.md") == ["p/m.py"]


def test_clauses_become_definitions():
    """Each clause is a paragraph of its own, however its lines are broken."""
    docstring = "Title.\n\nB-01  One\n      more.\nB-02  Two."
    assert to_rst(docstring) == "Title.\n\nB-01\n    One more.\n\nB-02\n    Two.\n"


def test_every_contract_is_in_the_reference():
    """A new module of ``revstore.interfaces`` needs a row in the reference."""
    page = (REPOSITORY / "docs/reference/contracts.md").read_text()
    modules = (REPOSITORY / "core/revstore/interfaces").glob("[!_]*.py")
    listed = re.findall(r"/interfaces/(\w+\.py)\)", page)
    assert sorted(listed) == sorted(module.name for module in modules)
