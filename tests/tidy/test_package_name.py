"""Nothing asks a package index for revstore, because it is not published there."""

import re
import tomllib

import pytest
from packaging.requirements import Requirement

from tests.support.repository import relative, tracked

INSTALLER = (
    r"(?:pip3?|pipx|uv\ tool|conda)\ install | pipx\ run | uvx"
    r"| uv\ tool\ run | (?:uv|poetry|pdm)\ add"
)
BY_NAME = re.compile(
    rf"""
    \b(?:{INSTALLER})
    (?:\ [^\s`|;&]+)*?      # options and other packages
    \ ["']?revstore(?:\[[\w,]*\])?
    (?![\w/\[-] | \.\w | \ ?@)  # no other name, path or direct reference
    | \b[Ii]nstall\ [`"']*revstore\[[\w,]*\](?!\ ?@)
    """,
    re.VERBOSE,
)


@pytest.mark.parametrize(
    ("line", "is_by_name"),
    [
        ("pip install revstore", True),
        ("run: python -m pip install -U pytest 'revstore[tls]>=0.4'", True),
        ("`pipx install revstore` or", True),
        ("uvx revstore serve", True),
        ("it is missing; install revstore[metrics].", True),
        ("pip install './revstore[conformance]'", False),
        ("pip install dist/revstore-*.whl revstore-mykv revstore.whl", False),
        ("pip install 'revstore[tls] @ git+https://HOST/revstore.git'", False),
        ("pip install . && revstore serve", False),
        ("`pip install .` gives you revstore", False),
    ],
)
def test_installs_by_name_are_recognized(line, is_by_name):
    """Paths, URLs and other names pass."""
    assert bool(BY_NAME.search(line)) == is_by_name


def test_no_file_installs_revstore_by_name():
    """Pages, messages, workflows and images name a path or a URL."""
    offenders = [
        f"{relative(path)}: {match[0]}"
        for path in tracked()
        if relative(path) != "tests/tidy/test_package_name.py"
        and b"revstore" in (content := path.read_bytes())
        for match in BY_NAME.finditer(content.decode(errors="replace"))
    ]
    assert not offenders, offenders


def test_no_example_requires_revstore_by_name():
    """The examples, which ``plugins new`` copies, have no such requirement."""
    projects = [path for path in tracked() if path.match("examples/*/pyproject.toml")]
    assert projects
    for path in projects:
        settings = tomllib.loads(path.read_text())
        lists = [
            settings["build-system"]["requires"],
            settings["project"]["dependencies"],
            *settings["project"]["optional-dependencies"].values(),
            *settings.get("dependency-groups", {}).values(),
        ]
        required = [Requirement(line) for lines in lists for line in lines]
        assert not [r for r in required if r.name == "revstore" and not r.url], path
