"""Every stored form of layers opens whole, and a release without layers refuses it."""

import subprocess
from unittest.mock import create_autospec

import pytest
from msgspec.structs import replace

from revstore.interfaces.external_log import ExternalLog
from tests.support.releases import BEFORE_LAYERS, release
from tests.support.stores.layers import open_with, read_files
from tests.support.stores.released_data import contents, expected, files, unpack
from tests.system.released.stored_layers import BATCH, CHUNKS, DATA, external_log

pytestmark = pytest.mark.slow

ARCHIVES = sorted(DATA.glob("*/*.tar.gz"))


def short_name(path):
    return f"{path.parent.name}/{path.name}"


@pytest.mark.parametrize("archive", ARCHIVES, ids=short_name)
def test_encrypted_directory_opens(archive, tmp_path):
    """Its conversion reads every row and entry, with either of its two keys."""
    with open_with(unpack(archive, tmp_path), tmp_path, "21") as store:
        assert contents(store) == expected(archive)["contents"]


@pytest.mark.parametrize("file", sorted(DATA.glob("*/contents.json")), ids=short_name)
def test_external_data_decodes(file, tmp_path):
    """A batch and a snapshot, as a database holds them."""
    stored, service = expected(file), create_autospec(ExternalLog)
    batch = replace(BATCH, data=bytes.fromhex(stored["batch"]))
    service.read.return_value = None, [batch]
    service.load_snapshot.return_value = map(bytes.fromhex, stored["chunks"])
    log = external_log(service, tmp_path)
    assert (log.read(4, 1)[1], list(log.load_snapshot())) == ([BATCH], CHUNKS)


@pytest.mark.sample("0.7.0/*lmdb*", every=9)
@pytest.mark.parametrize("archive", files("embedded-*-killed.tar.gz"))
def test_old_directory_is_encrypted(archive, tmp_path):
    """The upgrade and the conversion can be the same start."""
    with open_with(unpack(archive, tmp_path), tmp_path, "1") as store:
        assert contents(store) == expected(archive)["contents"]


def test_release_without_layers_refuses(tmp_path):
    """It would take every value for damage, and a member would repair itself."""
    directory = unpack(ARCHIVES[0], tmp_path)
    before = read_files(directory)
    urls = [f"--listen-{side}-urls=http://127.0.0.1:0" for side in ("client", "peer")]
    command = [*release(BEFORE_LAYERS, tmp_path / "old"), "serve", *urls]
    result = subprocess.run(
        [*command, f"--data-dir={directory}"],
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert result.returncode != 0
    assert "has format 3" in result.stderr
    assert read_files(directory) == before
