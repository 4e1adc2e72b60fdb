"""Helpers for the archive's tests."""

import os
import shutil
import urllib.request
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import revstore
from revstore.cli.main import main
from revstore_archive.options import open_archive
from revstore_archive.selection import read_spans
from tests.support.etcd import free_ports, tool
from tests.support.process import LoggingProcess, wait_for

MINIO = shutil.which("minio") or tool("minio")
ACCESS_KEY, SECRET_KEY = "made-up-key", "made/up+secret"
FAST = {
    "archive_interval": "10ms",
    "archive_close_timeout": "60s",
    "wal_options": {"segment_bytes": 1 << 20},
}


def open_store(path, url, **options):
    """Open an embedded store that uploads quickly, and finishes when it closes."""
    return revstore.open(path, archive=url, **{**FAST, **options})


def state_of(store):
    """Return an embedded store's HashKV, leases and keys."""
    leases = {n: store.time_to_live(n).granted_ttl_s for n in store.leases()}
    return store.hash_kv(), leases, [(kv.key, kv.value) for kv in store.range()]


@contextmanager
def restored(url, tmp_path, **arguments):
    """Restore an archive, open it, and delete it afterwards."""
    path = tmp_path / "restored"
    revstore.restore(url, path, **arguments)
    try:
        with revstore.open(path, wal_options=FAST["wal_options"]) as store:
            yield store
    finally:
        shutil.rmtree(path)


def restored_state(url, tmp_path, **arguments):
    with restored(url, tmp_path, **arguments) as store:
        return state_of(store)


def spans(url):
    with suppress(revstore.errors.ConfigError):
        return read_spans(open_archive(url, {}))
    return []


def wait_archived(url, revision):
    """Wait until a revision can be restored."""

    def is_archived():
        complete = [span for span in spans(url) if span.has_base]
        return any(s.moments()[-1].position.revision >= revision for s in complete)

    wait_for(is_archived, f"revision {revision} in the archive", poll_s=0.02)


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


def files(directory):
    """Return the contents of all files, by relative path."""
    paths = (path for path in sorted(Path(directory).rglob("*")) if path.is_file())
    return {str(path.relative_to(directory)): path.read_bytes() for path in paths}


def run(capsys, *arguments, status=0):
    """Run the command line in this process, and return all its output."""
    code = main(list(map(str, arguments)))
    text = "".join(capsys.readouterr())
    assert code in (status if isinstance(status, tuple) else (status,)), text
    return text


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
