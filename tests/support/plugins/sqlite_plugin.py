"""Makes the SQLite example visible to other processes, without installing it."""

from tests.support.repository import REPOSITORY

SOURCE = REPOSITORY / "examples" / "revstore-sqlite" / "src"


def sqlite_python_path(site):
    """Write the plugin's metadata into ``site``; return the value for PYTHONPATH."""
    info = site / "revstore_sqlite-1.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text("Name: revstore-sqlite\nVersion: 1\n")
    (info / "entry_points.txt").write_text(
        "[revstore]\nsqlite = revstore_sqlite.plugin\n"
    )
    return f"{site}:{SOURCE}"
