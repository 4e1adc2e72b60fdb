"""Automated checks of the repository layout."""

from __future__ import annotations

import re
import tomllib
from importlib import import_module
from typing import Any

from revstore import public_names
from revstore.interfaces import plugin_tools
from revstore.plugin.sources import FEATURES
from tests.support.manual import section
from tests.support.repository import REPOSITORY, ROOTS, packages, relative, tracked
from tests.tools import make_stubs, make_sync


def _project() -> dict[str, Any]:
    return tomllib.loads((REPOSITORY / "pyproject.toml").read_text())


def test_every_package_is_listed_everywhere() -> None:
    """Every package is in the wheel, the wheel check and the import contracts."""
    paths = sorted(relative(package) for package in packages())
    names = sorted(package.name for package in packages())
    tool = _project()["tool"]
    assert sorted(tool["hatch"]["build"]["targets"]["wheel"]["packages"]) == paths
    assert sorted(tool["check-wheel-contents"]["toplevel"]) == names
    assert sorted(tool["importlinter"]["root_packages"]) == names
    layers = " ".join(tool["importlinter"]["contracts"][0]["layers"])
    assert sorted(set(re.findall(r"revstore\w*", layers))) == names


def test_every_plugin_has_an_entry_point() -> None:
    """Each plugin module is an entry point or a feature, and the other way round."""
    modules = {
        ".".join(path.relative_to(package.parent).with_suffix("").parts)
        for package in packages()
        for path in package.rglob("plugin.py")
    }
    groups = _project()["project"]["entry-points"].values()
    registered = {module for group in groups for module in group.values()}
    registered |= set(FEATURES.values())
    assert registered == modules | {"revstore.plugin.pyinstaller:hook_dirs"}


def test_plugins_may_import_what_the_manual_lists() -> None:
    """The import contracts allow exactly the documented modules and helpers."""
    page = section("reference/plugin-api.md", "What a plugin can rely on")
    cells = "".join(re.findall(r"^\| `[^|]*", page, re.MULTILINE))
    allowed = {
        rule.partition(" -> ")[2]
        for contract in _project()["tool"]["importlinter"]["contracts"]
        if "documented" in contract["name"]
        for rule in contract["ignore_imports"]
    }
    assert set(re.findall(r"`(.*?)`", cells)) == allowed
    assert [name for name in plugin_tools.__all__ if f"`{name}`" not in page] == []


def test_public_names_exist_and_have_stubs() -> None:
    """Each can be imported, and ``make fix`` would change no stub."""
    for path in public_names.NAMES:
        module = import_module(path)
        assert all(hasattr(module, name) for name in module.__all__)
        assert make_stubs.stub_path(path).read_text() == make_stubs.make_stub(path)


def test_every_package_is_typed() -> None:
    """Every package has a py.typed marker."""
    missing = [
        package.name for package in packages() if not (package / "py.typed").exists()
    ]
    assert not missing


def test_no_unexpected_top_level_directories() -> None:
    """The top level contains only the known directories."""
    directories = {
        relative(path).split("/")[0] for path in tracked() if "/" in relative(path)
    }
    known = {*ROOTS, "tests", "docs", "examples", ".ci", ".github"}
    assert directories <= known, directories


def test_no_lock_files_or_index_urls() -> None:
    """No lock file is tracked, and no requirements file names a package index."""
    locks = re.compile(
        r"(^|/)(uv\.lock|pylock[^/]*\.toml|poetry\.lock|package-lock\.json)$"
    )
    assert not [path for path in map(relative, tracked()) if locks.search(path)]
    options = re.compile(r"^\s*(--index-url|--extra-index-url|--find-links|-i )", re.M)
    offenders = [
        relative(path)
        for path in tracked()
        if path.suffix in {".txt", ".toml", ".cfg"} and options.search(path.read_text())
    ]
    assert not offenders


def test_no_absolute_checkout_paths() -> None:
    """No tracked file contains the path of this checkout."""
    checkout = f"{REPOSITORY}/"
    offenders = [
        relative(path)
        for path in tracked()
        if path.suffix in {".py", ".md", ".toml", ".txt", ".proto", ""}
        and checkout in path.read_text(errors="ignore")
    ]
    assert not offenders, offenders


def test_pages_have_one_title_and_no_broken_links() -> None:
    """Each Markdown page has one H1 and no broken relative links."""
    problems = []
    for page in tracked():
        if page.suffix != ".md":
            continue
        text = re.sub(r"```.*?```", "", page.read_text(), flags=re.S)
        titles = re.findall(r"^# ", text, flags=re.M)
        if len(titles) != 1:
            problems.append(f"{relative(page)}: {len(titles)} titles")
        for target in re.findall(r"\]\(([^)#\s]+)(?:#[^)]*)?\)", text):
            if "://" in target or target.startswith("mailto:"):
                continue
            if not (page.parent / target).exists():
                problems.append(f"{relative(page)}: dead link {target}")
    assert not problems, problems


def test_ci_names_only_tests_that_exist() -> None:
    """A stale folder would otherwise stop the run only once it has got that far."""
    script = (REPOSITORY / ".ci/run").read_text()
    paths = [
        folder + name
        for folder, names in re.findall(r"\b(tests/[\w./]*)(?:\{(.*?)\})?", script)
        for name in names.split(",")
    ]
    assert paths
    assert not [path for path in paths if not (REPOSITORY / path).exists()]


def test_index_reaches_every_page() -> None:
    """``docs/README.md`` links to every other page of the manual."""
    docs = REPOSITORY / "docs"
    linked = set(re.findall(r"\]\(([^)#\s]+)", (docs / "README.md").read_text()))
    pages = {
        str(page.relative_to(docs))
        for page in tracked()
        if page.suffix == ".md" and page.is_relative_to(docs)
    }
    assert pages - linked == {"README.md"}


def test_generated_sync_modules_are_up_to_date() -> None:
    """Generated sync modules match what ``make fix`` produces from the asyncio code."""
    stale = [
        relative(make_sync.target_path(source))
        for source in make_sync.sources()
        if make_sync.target_path(source).read_text() != make_sync.make_sync(source)
    ]
    assert not stale, stale


def test_readme_commands_exist() -> None:
    """Every ``make`` target mentioned in the README exists."""
    targets = set(
        re.findall(r"^([a-z-]+):", (REPOSITORY / "Makefile").read_text(), re.M)
    )
    readme = (REPOSITORY / "README.md").read_text()
    named = set(re.findall(r"`?make ([a-z-]+)", readme))
    assert named <= targets, named - targets


def test_paths_in_the_documentation_exist() -> None:
    """Every file and directory that a page names in backticks exists."""
    roots = "|".join((*ROOTS, "tests", "docs"))
    path = re.compile(rf"`((?:{roots})/[\w./-]+)(?:::\w+)?`")
    missing = [
        f"{relative(page)}: {name}"
        for page in tracked()
        if page.suffix == ".md"
        for name in path.findall(page.read_text())
        if not (REPOSITORY / name).exists()
    ]
    assert not missing, missing
