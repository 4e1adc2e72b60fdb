"""The guide to members on PostgreSQL works as typed."""

import shutil

import pytest

from tests.support.manual import follow, opening, page
from tests.support.servers.postgres import running_server

PAGE = "postgres.md"
NO_ROWS_LEFT = """
```console
$ psql revstore -At -c 'SELECT count(*) FROM revstore_stores' \\
    -c 'SELECT count(*) FROM revstore_log' \\
    -c "SELECT count(*) FROM revstore_snapshots WHERE store = 'default'"
0 0 0
```
"""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("createdb"), reason="no createdb on PATH"),
]


@pytest.fixture
def libpq():
    """The variables that point libpq at a new server."""
    with running_server(fsync="off") as server:
        yield {
            "PGHOST": "127.0.0.1",
            "PGPORT": f"{server.port}",
            "PGUSER": "revstore",
            "PGPASSWORD": server.password,
        }


def test_opening(tmp_path, libpq):
    """One member serves what the other has written."""
    outputs = follow(opening(PAGE), tmp_path, **libpq)
    assert outputs[-1].split() == ["greeting", "hello"]


@pytest.mark.long
def test_whole_guide(tmp_path, libpq):
    """The store is checked, moved, restored from a dump and deleted."""
    follow(page(PAGE) + NO_ROWS_LEFT, tmp_path, **libpq)
