"""Finds dead links in a built site, and resources that it loads from other hosts."""

import os
import re
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

REMOTE_STYLE = re.compile(r"""(?:url\(|@import)\s*["']?((?:https?:)?//[^"')\s]+)""")


class Page(HTMLParser):
    """The anchors of a page, its links, and the resources that it loads."""

    def __init__(self, path):
        super().__init__()
        self.anchors, self.links, self.resources = {""}, set(), set()
        self.feed(path.read_text("utf-8"))

    def handle_starttag(self, tag, attributes):
        for name, value in attributes:
            if name == "id":
                self.anchors.add(value)
            elif name in ("href", "src", "srcset"):
                (self.links if tag == "a" else self.resources).add(value)


def find_problems(site):
    """Return a message for each dead link or anchor, and each remote resource."""
    site = site.resolve()
    pages = {path: Page(path) for path in sorted(site.rglob("*.html"))}
    problems = [
        f"{path.relative_to(site)}: loads {url} from another host"
        for path in sorted(site.rglob("*.css"))
        for url in REMOTE_STYLE.findall(path.read_text("utf-8"))
    ]
    for path, page in pages.items():
        name = path.relative_to(site)
        for link in sorted(page.links | page.resources):
            url = urlsplit(link)
            if url.scheme or url.netloc:
                if url.netloc and link in page.resources:
                    problems.append(f"{name}: loads {link} from another host")
                continue
            relative = unquote(url.path) or path.name
            target = Path(os.path.normpath(path.parent / relative))
            if not (target.is_file() and target.is_relative_to(site)):
                problems.append(f"{name}: dead link {link}")
            elif target in pages and unquote(url.fragment) not in pages[target].anchors:
                problems.append(f"{name}: dead anchor {link}")
    return problems
