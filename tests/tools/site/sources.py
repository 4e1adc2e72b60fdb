"""Copies the repository for Sphinx, and adds the pages that only the site has."""

import os
import re
import shutil
from pathlib import Path

from tests.support.repository import REPOSITORY

INDEX = Path("docs/README.md")
REFERENCE = Path("docs/reference")
LINK = re.compile(r"(?<=\]\()([^)#\s:]+)(#[^)\s]*)?(?=\))")
"""The relative target of a link, and its anchor."""
FENCE = re.compile(r"(^ *```.*?^ *```)", re.MULTILINE | re.DOTALL)
UNLISTED = "---\norphan: true\nnosearch: true\n---\n"


def write_sources(files, root, repository=REPOSITORY):
    """Fill ``root`` from these paths, which are relative to ``repository``."""
    for file in files:
        (root / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(repository / file, root / file)
    listed = _add_navigation(root)
    for page in files:
        if page.suffix == ".md":
            _relink(root, page, files)
            if page not in listed:
                text = (root / page).read_text("utf-8")
                (root / page).write_text(f"---\norphan: true\n---\n{text}", "utf-8")


def _add_navigation(root):
    """Make a page of each section of the index; return all pages in the navigation."""
    listed, sections = {Path("README.md"), INDEX}, [INDEX]
    for text in re.split(r"(?m)^## ", (root / INDEX).read_text("utf-8"))[1:]:
        targets = (_resolve(INDEX, match[1]) for match in LINK.finditer(text))
        pages = [p for p in dict.fromkeys(targets) if p.suffix == ".md"]
        name = re.sub(r"\W+", "-", text.partition("\n")[0].lower())
        sections.append(INDEX.with_name(f"section-{name}.md"))
        contents = _toctree([page for page in pages if page not in listed])
        page = f"---\nnosearch: true\n---\n# {text}{contents}"
        (root / sections[-1]).write_text(page, "utf-8")
        listed.update(pages)
    with (root / "README.md").open("a", encoding="utf-8") as front:
        front.write(_toctree(sections))
    return listed


def _relink(root, page, files):
    """Point a page's links to modules and folders at pages that show them."""
    modules = []

    def replace(match):
        target = _resolve(page, match[1])
        if target in files and target.suffix == ".py":
            if page.parent == REFERENCE and target.parts[0] != "tests":
                shown = _write_module_page(root, target)
                modules.append(shown)
            else:
                shown = _write_source_page(root, target)
        elif contents := [file for file in files if target in file.parents]:
            shown = _write_folder_page(root, target, contents)
        else:
            return match[0]
        return os.path.relpath(shown, page.parent)

    parts = FENCE.split((root / page).read_text("utf-8"))
    parts[::2] = [LINK.sub(replace, prose) for prose in parts[::2]]
    (root / page).write_text("".join(parts) + _toctree(modules), "utf-8")


def _write_module_page(root, source):
    module = ".".join(source.with_suffix("").parts[1:]).removesuffix(".__init__")
    page = REFERENCE / f"{module}.rst"
    (root / page).write_text(
        f"{module}\n{'=' * len(module)}\n\n.. automodule:: {module}\n"
    )
    return page


def _write_source_page(root, source):
    page = Path(f"{source}.md")
    listing = f"```{{literalinclude}} {source.name}\n:language: python\n```\n"
    (root / page).write_text(f"{UNLISTED}# `{source}`\n\n{listing}", "utf-8")
    return page


def _write_folder_page(root, folder, contents):
    page = folder / "folder-contents.md"
    names = [file.relative_to(folder) for file in contents]
    listing = "".join(f"- [`{name}`]({name})\n" for name in names)
    (root / page).write_text(f"{UNLISTED}# `{folder}`\n\n{listing}", "utf-8")
    return page


def _toctree(pages):
    if not pages:
        return ""
    entries = "".join(f"/{page}\n" for page in pages)
    return f"\n\n```{{toctree}}\n:hidden:\n\n{entries}```\n"


def _resolve(page, target):
    return Path(os.path.normpath(page.parent / target))
