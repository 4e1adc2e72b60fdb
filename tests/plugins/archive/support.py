"""Helpers for the archive's tests."""

import os
import shutil
import urllib.request
from contextlib import contextmanager

import pytest

import revstore
from tests.support.etcd import free_ports, tool
from tests.support.process import LoggingProcess, wait_for
from tests.support.stores.archives import (
    open_store,
    spans,
    state_of,
)

MINIO = shutil.which("minio") or tool("minio")
ACCESS_KEY, SECRET_KEY = "made-up-key", "made/up+secret"


def write_with_bases(store, url, count):
    """Write revisions that each get a segment and a base; return their states."""
    states = {}
    for number in range(count):
        revision = store.put(f"key{number}", "value" * 50).revision
        states[revision] = state_of(store)
        wait_for(
            lambda revision=revision: any(
                base.position.revision == revision
                for span in spans(url)
                for base in span.bases
                if base.id
            ),
            "a base",
            poll_s=0.02,
        )
    return states


def write(path, url, value):
    """Open a store, with an archive unless ``url`` is None; put a key; return the state."""
    with open_store(path, url) if url else revstore.open(path) as store:
        store.put("key", value)
        return state_of(store)


def take_over(store):
    """Wait until a store has chosen its span."""
    archiver = store.run(lambda replica: replica.listeners.attached[0])
    wait_for(lambda: archiver._segments.writer_state, "the takeover", poll_s=0.02)


def metrics_of(store):
    """Return an embedded store's archive metrics."""
    found = store.run(lambda replica: replica.listeners.attached[0].metrics())
    return {each.name.removeprefix("revstore_archive_"): each.value for each in found}


def metric(server, name):
    """Return one of a server's archive metrics."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"{server.url}/metrics", timeout=60) as response:
        lines = response.read().decode().splitlines()
    values = dict(line.rsplit(" ", 1) for line in lines)
    return float(values[f"revstore_archive_{name}"])


def s3_url(port, path):
    """Return a URL with an explicit endpoint and keys, so no default is ever used."""
    query = f"endpoint=http://127.0.0.1:{port}&region=us-east-1"
    return f"s3://{ACCESS_KEY}:{SECRET_KEY}@{path}?{query}"


@contextmanager
def running_minio(directory):
    """Run an S3 server with a bucket named "bucket", and yield its port."""
    if MINIO is None:
        pytest.skip("no minio on this machine (conda-forge: minio-server)")
    pytest.importorskip("obstore")
    (directory / "data" / "bucket").mkdir(parents=True)
    (port,) = free_ports(1)
    environment = {
        **os.environ,
        "MINIO_ROOT_USER": ACCESS_KEY,
        "MINIO_ROOT_PASSWORD": SECRET_KEY,
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
        "MINIO_CALLHOME_ENABLE": "off",
    }
    command = [MINIO, "server", str(directory / "data"), f"--address=127.0.0.1:{port}"]
    command.append(f"--certs-dir={directory / 'certs'}")
    with LoggingProcess(command, directory / "log", environment) as server:
        server.spawn()
        server.wait_for_log(lambda text: "API: http" in text or None)
        yield port


def follower_listings_max(seconds):
    """Return the most LISTs that a follower may make under one leader.

    It looks at its start, in five early checks, and then once in ten minutes. Each look
    has four listings.
    """
    return 4 * (6 + seconds / 600)
