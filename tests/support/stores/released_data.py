"""Finds and unpacks the releases' data, and describes what a store holds."""

import hashlib
import json
import tarfile

import pytest

import revstore
from revstore.errors import ApiError
from tests.support.repository import REPOSITORY

DATA = REPOSITORY / "tests/system/released/data"
TIMEOUT_S = 120.0


def contents(store, last=None):
    """Describe the keys, history and leases as JSON values.

    ``last`` is the revision of the last change, if the store has jumped since.
    """
    hashed = store.hash_kv(last or 0)
    last = last or store.txn([], [revstore.Get("any")]).revision
    first = next(n for n in range(1, last + 1) if _is_readable(store, n))
    events = []
    with store.watch(prefix="", start_revision=first + 1) as watcher:
        while not events or events[-1].revision < last:
            events.append(watcher.next_event(timeout_s=TIMEOUT_S))
    leases = [store.time_to_live(lease, keys=True) for lease in sorted(store.leases())]
    return {
        "revisions": [first, last],
        "hash": hashed.hash,
        "keys": [_row(pair) for pair in store.range(prefix="")],
        "past": [
            _short(repr([*map(_row, store.range(prefix="", revision=n))]).encode())
            for n in range(first, last)
        ],
        "events": [f"{event.type.name} {_row(event.kv)}" for event in events],
        "leases": [f"{x.id} {x.granted_ttl_s} {sorted(x.keys)}" for x in leases],
    }


def unpack(archive, parent):
    """Extract a data directory, and return its path."""
    with tarfile.open(archive) as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)  # Since 3.11.4.
        tar.extractall(parent)
    directory = parent / archive.name.removesuffix(".tar.gz")
    # With this marker, a copy counts as taken from a running store and is rejected.
    (directory / "open").unlink(missing_ok=True)
    return directory


def _is_readable(store, revision):
    try:
        store.get("any", revision=revision)
    except ApiError:
        return False
    return True


def _short(data):
    return repr(data) if len(data) < 32 else hashlib.sha256(data).hexdigest()[:12]


def _row(pair):
    return (
        f"{_short(pair.key)}={_short(pair.value)} created={pair.create_revision} "
        f"modified={pair.mod_revision} version={pair.version} lease={pair.lease}"
    )


def files(pattern):
    paths = sorted(DATA.glob(f"*/{pattern}"))
    assert paths
    return [pytest.param(path, id=f"{path.parent.name}/{path.name}") for path in paths]


def expected(file):
    return json.loads(file.with_name("contents.json").read_text())
