"""Fixtures for the archive's tests."""

import secrets
from threading import Event

import pytest

from revstore.errors import StorageError
from revstore_archive import worker
from revstore_archive.buckets import DirectoryBucket
from tests.plugins.archive.clouds import running_cloud
from tests.plugins.archive.support import running_minio, s3_url


@pytest.fixture
def url(tmp_path):
    """The URL of an archive in ``tmp_path / "archive"``."""
    return f"file://{tmp_path}/archive"


@pytest.fixture(scope="session")
def minio_port(tmp_path_factory):
    with running_minio(tmp_path_factory.mktemp("minio")) as port:
        yield port


@pytest.fixture
def cloud():
    """A mock of the three clouds' buckets."""
    pytest.importorskip("obstore")
    with running_cloud() as cloud:
        yield cloud


@pytest.fixture(params=["file", "s3"])
def any_url(request, url):
    if request.param == "file":
        return url
    return s3_url(
        request.getfixturevalue("minio_port"), f"bucket/{secrets.token_hex(4)}"
    )


@pytest.fixture
def outage(monkeypatch):
    """An event that makes this process's writes to directories fail while it is set."""
    is_down, put = Event(), DirectoryBucket.put

    def put_unless_down(*arguments, **options):
        if is_down.is_set():
            raise StorageError("the bucket is full")
        return put(*arguments, **options)

    monkeypatch.setattr(DirectoryBucket, "put", put_unless_down)
    monkeypatch.setattr(worker, "BACKOFF_MAX_S", 0.05)
    return is_down
