"""Commands that read a backup, a stopped member or an archive instead of a server."""

import hashlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import psutil
import pytest

import revstore
from revstore_commands.ctl.copies import serve_copy
from tests.plugins.commands.ctl.servers import ETCD_KIND, start
from tests.support.etcd import needs_etcd
from tests.support.process import wait_for
from tests.support.stores.archives import open_store

pytestmark = pytest.mark.slow

QUESTIONS = ("get /app/ --prefix", "history /app/a", "diff /app/ --from 2", "export -")
KINDS = [
    *("lmdb", "rocksdb", "memory"),
    pytest.param("etcd-3.4", marks=[pytest.mark.etcd, needs_etcd]),
    ETCD_KIND,
]


@pytest.fixture(autouse=True)
def scratch(tmp_path, monkeypatch):
    """A long TMPDIR, which must be empty again after each test."""
    path = tmp_path / ("t" * 120 + ", x")
    path.mkdir()
    monkeypatch.setenv("TMPDIR", str(path))
    monkeypatch.setattr(tempfile, "tempdir", None)
    yield path
    assert not list(path.iterdir())


def fingerprint(directory):
    files = (
        p for p in Path(directory).rglob("*") if p.is_file() and p.name != "lock.mdb"
    )
    return {file: hashlib.sha256(file.read_bytes()).digest() for file in files}


@pytest.mark.sample("lmdb")
@pytest.mark.parametrize("kind", KINDS)
def test_files_answer_as_their_server_did(kind, cli, tmp_path):
    """After a kill too, and without a login."""
    directory, backup = tmp_path / "data", tmp_path / "backup.db"
    with start(kind, directory) as server, revstore.connect(server.url) as store:
        live = cli.ctl(server.url)
        for line in (
            *("put /app/a 1", "put /app/a 2", "put /app/b 1", "del /app/b"),
            *("user add root:r", "user grant-role root root"),
            "auth enable",
        ):
            assert live.run(line)[0] == 0
        live.out("put /app/last 1 --user root:r")
        wanted = [live.out(f"{line} --user root:r") for line in QUESTIONS]
        live.out(f"snapshot save {backup} --user root:r")
        assert "; stop it" in cli.error(f"ctl get a --data-dir {directory}")
        store.close()
        server.kill()
    before = fingerprint(directory)
    assert [cli.out(f"ctl {q} --data-dir {directory}") for q in QUESTIONS] == wanted
    assert cli.out(f"ctl {QUESTIONS[1]} --file {backup} --user x:y") == wanted[1]
    for name in (directory / "inside", backup):
        line = f"ctl export {name} --force --format=jsonl --file {backup if name == backup else directory}"
        assert "is in the source" in cli.error(line, 2)
    if kind.startswith("etcd"):
        for line in ("du", "get a"):
            errors = cli.run(f"ctl {line} --file {directory}/member/snap/db")[2]
            assert "may be only in its log" in errors
    assert fingerprint(directory) == before


def test_copy_is_private_and_keeps_its_leases(tmp_path, scratch, monkeypatch):
    """The server takes no settings from the environment, and opens no port."""
    with revstore.open(tmp_path / "data") as store:
        lease = store.lease(60).id
        store.put("a", "1", lease=lease)
        store.backup(tmp_path / "backup.db")
    monkeypatch.setenv("ETCD_AUTO_COMPACTION_RETENTION", "nonsense")
    with serve_copy(str(tmp_path / "backup.db"), {}) as url:
        (server,) = (
            p
            for p in psutil.Process().children()
            if "serve" in p.cmdline() and "-P" in p.cmdline()
        )
        assert server.net_connections("inet") == []
        assert Path(url.removeprefix("unix://")).parent.stat().st_mode & 0o077 == 0
        with revstore.connect(url) as client:
            found = client.time_to_live(lease)
    assert (found.granted_ttl_s, found.ttl_s > 10**9) == (60, True)
    assert not server.is_running()


def test_killed_command_leaves_no_server(tmp_path, scratch, cli):
    """The copy's server ends with the command, and the next run removes its files."""
    with revstore.open(tmp_path / "data") as store:
        store.put("a", "1")
    command = [sys.executable, "-m", "revstore", "ui", "--port=0", "--data-dir=data"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout.readline().startswith("console: http")
        (server,) = psutil.Process(process.pid).children()
        socket = server.cmdline()[-3].partition("unix://")[2]
        process.kill()
    wait_for(
        lambda: not server.is_running() or server.status() == psutil.STATUS_ZOMBIE,
        "exit",
    )
    shutil.rmtree(os.path.dirname(socket))
    assert cli.out("ctl get a --data-dir data") == "a\n1\n"
    assert "files are only read" in cli.error("ui --data-dir data --allow-writes", 2)


@pytest.mark.sample("15")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_signal_removes_the_copy(tmp_path, cli, number):
    """The ``scratch`` fixture finds nothing, also after the terminal has closed."""
    revstore.open(tmp_path / "data").close()
    command = [sys.executable, "-m", "revstore", "ui", "--port=0", "--data-dir=data"]
    previous = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # As without nohup.
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        signal.signal(signal.SIGHUP, previous)
        assert process.stdout.readline().startswith("console: http")
        process.send_signal(number)
        process.communicate()
    assert process.returncode == 0


def test_damaged_directory_is_not_a_source(own_store, revstore_url, cli, tmp_path):
    """A revert would delete the keys that the damage hides."""
    with revstore.open(tmp_path / "data") as store:
        store.put("a", "unmistakable")
    for file in (tmp_path / "data").rglob("*.mdb"):
        file.write_bytes(file.read_bytes().replace(b"unmistakable", b"unmistakablE"))
    own_store.put("a", "1")
    assert "revstore check" in cli.ctl(revstore_url).error("revert a --from data -y")
    assert own_store.get("a").value == b"1"


@pytest.mark.sample("revstore")
def test_revert_from_each_kind_of_source(store, any_url, cli, tmp_path):
    """A backup, a directory and an archive give their last state, or an earlier one."""
    url, ctl = f"file://{tmp_path}/archive", cli.ctl(any_url)
    with open_store(tmp_path / "data", url) as source:
        first = source.put_many({"/app/a": "1", "/app/b": "1", "/other": "1"})
        source.put("/app/a", "2")
        source.delete("/app/b")
        source.backup(tmp_path / "backup.db")
    for name in ("backup.db", "data", url):
        store.put("/app/c", "3")
        for flag, wanted in (
            ("", {b"/app/a": b"2"}),
            (f"--to-revision {first.revision}", {b"/app/a": b"1", b"/app/b": b"1"}),
        ):
            code, _, errors = ctl.run(f"revert /app/ --from {name} {flag} -y")
            assert code == 0, errors
            assert {pair.key: pair.value for pair in store.range()} == wanted
    assert ctl.run(f"revert /app/ --from {url} --to-time '0s ago' -y")[0] == 0
    assert store.get("/app/a").value == b"2"
    assert "can be read" in ctl.error("revert /app/ --from backup.db --to-revision 99")
    assert "archive's URL" in ctl.error("revert /app/ --to-time '1m ago'", 2)
    assert "does not exist" in ctl.error("revert /app/ --from absent.db")
