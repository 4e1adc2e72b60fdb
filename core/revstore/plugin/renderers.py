"""Finds the plugins that show values as text. A server never imports them."""

from __future__ import annotations

import os

import msgspec

from revstore.hookspecs import RENDERERS_GROUP, RendererPlugin
from revstore.plugin.load import load_descriptors
from revstore.plugin.sources import CORE_DISTRIBUTION, installed_sources


def find_renderers() -> tuple[list[RendererPlugin], list[str]]:
    """Return the renderers in the order to try them, and any problems loading them.

    revstore's own come last, so that a plugin can take over some JSON, for example.
    """
    renderers: list[RendererPlugin] = []
    problems = []
    sources = installed_sources(os.environ, RENDERERS_GROUP)
    for source in sorted(sources, key=lambda s: s.distribution == CORE_DISTRIBUTION):
        try:
            hook = "revstore_register_renderer"
            plugins = load_descriptors(source, hook, RendererPlugin)
            fields = list(map(msgspec.structs.asdict, plugins))
            # This turns lists into the tuples that ``startswith`` needs.
            renderers += msgspec.convert(fields, list[RendererPlugin])
        except (Exception, SystemExit) as exc:
            problems.append(f"cannot load renderers from {source.describe()}: {exc!r}")
    return renderers, problems
