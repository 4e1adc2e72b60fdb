"""Opens stores that have an archive, and reads the archive back."""

import shutil
from contextlib import contextmanager, suppress
from pathlib import Path

import revstore
from revstore.cli.main import main
from revstore_archive.options import open_archive
from revstore_archive.selection import read_spans
from tests.support.process import wait_for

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


def contents_of(store):
    """Like ``state_of``, but equal before and after a bump of the revision."""
    return state_of(store)[1:]


@contextmanager
def restored(url, tmp_path, **arguments):
    """Restore an archive exactly, open it, and delete it afterwards."""
    path = tmp_path / "restored"
    revstore.restore(url, path, exact_revisions=True, **arguments)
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
