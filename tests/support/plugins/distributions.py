"""Fake third-party distributions on ``sys.path``."""

from __future__ import annotations

import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

WAL_TEMPLATE = """
    from revstore.hookspecs import hookimpl, WalPlugin
    from revstore.interfaces.wal import WalCapabilities

    def make(directory, metadata, threaded, options):
        {body}

    @hookimpl
    def revstore_register_wal(register):
        register(WalPlugin(
            name={name!r},
            summary="a fake",
            capabilities=WalCapabilities(persistent=False),
            factory=make,
            extra={extra!r},
            api_version={api_version},
        ))
"""


class Site:
    """A fake site-packages directory."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def distribution(
        self, name: str, entries: dict[str, str], group: str = "revstore"
    ) -> None:
        folder = self.root / f"{name.replace('-', '_')}-1.0.dist-info"
        folder.mkdir()
        metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0\n"
        (folder / "METADATA").write_text(metadata)
        points = "\n".join(f"{key} = {value}" for key, value in entries.items())
        (folder / "entry_points.txt").write_text(f"[{group}]\n{points}\n")

    def module(self, name: str, source: str) -> None:
        (self.root / f"{name}.py").write_text(textwrap.dedent(source))

    def plugin(self, name: str, source: str, *, distribution: str = "") -> None:
        """Install a distribution whose only entry point is a module with ``source``."""
        module = f"fake_{name.replace('-', '_')}_{len(list(self.root.iterdir()))}"
        self.module(module, source)
        self.distribution(distribution or f"dist-{name}", {name: module})

    def wal(
        self,
        name: str,
        *,
        distribution: str = "",
        body: str = "raise OSError(5, 'no')",
        registered: str = "",
        extra: str = "",
        api: int = 2,
    ) -> None:
        """Install a WAL plugin whose factory runs ``body``."""
        source = WAL_TEMPLATE.format(
            name=registered or name, body=body, extra=extra, api_version=api
        )
        self.plugin(name, source, distribution=distribution)


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    """An empty directory on ``sys.path``; its modules are unloaded afterwards."""
    root = tmp_path / "site"
    root.mkdir()
    monkeypatch.syspath_prepend(str(root))
    before = set(sys.modules)
    yield Site(root)
    for name in set(sys.modules) - before:
        if name.startswith("fake_"):
            del sys.modules[name]
