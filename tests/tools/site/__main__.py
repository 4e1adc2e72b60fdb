"""Builds the site, and checks it.

python -m tests.tools.site FOLDER
"""

import shutil
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from sphinx.cmd.build import build_main

from tests.support.repository import REPOSITORY, tracked
from tests.tools.site.links import find_problems
from tests.tools.site.sources import write_sources


def main(folder):
    """Replace the site in ``folder``; return its problems, or 0."""
    site = Path(folder)
    if (site / "searchindex.js").exists():
        shutil.rmtree(site)
    elif site.exists() and any(site.iterdir()):
        return f"{site} is not empty and is not a site; remove it or name another"
    # Sphinx writes its index last; an interrupted build must count as a site too.
    site.mkdir(parents=True, exist_ok=True)
    (site / "searchindex.js").touch()
    with TemporaryDirectory() as scratch:
        sources = Path(scratch, "sources")
        write_sources([path.relative_to(REPOSITORY) for path in tracked()], sources)
        options = ["--quiet", "--fail-on-warning", f"--doctree-dir={scratch}/trees"]
        options += [f"--conf-dir={Path(__file__).parent}"]
        if status := build_main([*options, str(sources), str(site)]):
            return status
    shutil.copy(site / "README.html", site / "index.html")
    if problems := find_problems(site):
        return "\n".join(problems)
    print(f"open {site / 'index.html'}")  # noqa: T201
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) == 2 else __doc__)
