"""Makes an example backend visible to other processes, without installing it."""

from pathlib import Path

from tests.support.repository import REPOSITORY


def sqlite_python_path(site: Path) -> str:
    return example_python_path(site, "sqlite")


def example_python_path(site: Path, name: str) -> str:
    """Write the plugin's metadata into ``site``; return the value for PYTHONPATH."""
    info = site / f"revstore_{name}-1.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text(f"Name: revstore-{name}\nVersion: 1\n")
    (info / "entry_points.txt").write_text(
        f"[revstore]\n{name} = revstore_{name}.plugin\n"
    )
    return f"{site}:{REPOSITORY}/examples/revstore-{name}/src"
