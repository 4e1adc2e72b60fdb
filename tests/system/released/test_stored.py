"""Data directories and backups of every release open with nothing missing."""

import gzip

import pytest

import revstore
from revstore.version import PREVIOUS_RELEASE
from tests.support.stores import released_data
from tests.support.stores.released_data import expected, files
from tests.system.released import stored
from tests.system.released.stored import change, check_embedded

pytestmark = pytest.mark.slow


def check_server(directory, backend, wanted):
    with stored.serve(directory, backend) as server:
        with stored.as_root(server) as client:
            assert released_data.contents(client) == wanted["contents"]
            assert stored.accounts(client) == wanted["accounts"]
            changed = change(client)
        server.restart(kill=True)
        with stored.as_root(server) as client:
            assert released_data.contents(client) == changed
            assert stored.accounts(client) == wanted["accounts"]


@pytest.mark.sample("*-killed*", f"{PREVIOUS_RELEASE}/*", "format-4/*")
@pytest.mark.parametrize("archive", files("embedded-*.tar.gz"))
def test_embedded_directory_opens(archive, tmp_path):
    """An old embedded store has all its data, accepts writes, and opens again."""
    check_embedded(released_data.unpack(archive, tmp_path), expected(archive))


@pytest.mark.sample(every=5)
@pytest.mark.parametrize("archive", files("embedded-*.tar.gz"))
def test_directory_changes_its_backend(archive, tmp_path):
    """The upgrade and the conversion can be the same start."""
    directory = released_data.unpack(archive, tmp_path)
    backend = "rocksdb" if "lmdb" in archive.name else "lmdb"
    revstore.open(directory, backend=backend, convert_backend=True).close()
    assert (directory / "member" / backend).is_dir()
    check_embedded(directory, expected(archive))


@pytest.mark.sample(f"{PREVIOUS_RELEASE}/*-killed*", every=7)
@pytest.mark.parametrize("archive", files("server-*.tar.gz"))
def test_server_directory_opens(archive, tmp_path):
    """An old member has all its data and accounts, and survives another crash."""
    backend = archive.name.split("-")[1]
    check_server(released_data.unpack(archive, tmp_path), backend, expected(archive))


@pytest.mark.sample(every=4)
@pytest.mark.parametrize("backend", stored.BACKENDS)
@pytest.mark.parametrize("backup", files("backup.db.gz"))
def test_backup_restores(backup, backend, tmp_path):
    """An old backup restores to every backend with all its data."""
    file, directory = tmp_path / "backup.db", tmp_path / "data"
    file.write_bytes(gzip.decompress(backup.read_bytes()))
    revstore.restore(file, directory, backend=backend, exact_revisions=True)
    if backend == stored.BACKENDS[0]:
        check_server(directory, backend, expected(backup))
    else:
        check_embedded(directory, expected(backup))
