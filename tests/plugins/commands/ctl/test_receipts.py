"""The undo of an action that takes several runs, where its receipt is in trouble."""

import os
import re
import shlex
import stat
from pathlib import Path

import click
import pytest

from revstore.client import AsyncClient
from revstore.errors import RevstoreError
from revstore_commands.ctl.changes.receipts import KEPT_S
from revstore_commands.ctl.changes.writing import Writer
from tests.plugins.commands.ctl.changes import contents, fill, run_undo
from tests.support.servers.fixtures import TXN_OPS_MAX

pytestmark = pytest.mark.slow

MOVE = "move /z/ /a/ --prefix -y --keys-only"
COUNT = 2 * TXN_OPS_MAX


@pytest.fixture
def ctl(cli, revstore_url, own_store, monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    fill(own_store, COUNT, "s3cret", "/z/")
    return cli.ctl(revstore_url)


def run_in_part(runner, line, monkeypatch):
    """Let a command write one transaction; return the undo command that it prints."""
    commit = Writer._commit

    async def once(writer, changes):
        if writer.written_count:
            raise RevstoreError("interrupted")
        await commit(writer, changes)

    with monkeypatch.context() as patch:
        patch.setattr(Writer, "_commit", once)
        code, _, errors = runner.run(line)
    assert code == 1, errors
    return re.findall("to undo it: revstore (.*)", errors)[-1]


def receipt_of(command):
    [word] = [word for word in shlex.split(command) if word.startswith("--receipt=")]
    return Path(word.partition("=")[2])


def test_key_that_arrives_between_runs(own_store, ctl, cli, monkeypatch):
    """It is moved by the second run, and the one undo gives it back too."""
    with monkeypatch.context() as patch:
        patch.setattr(click, "confirm", lambda *_, **__: own_store.put("/z/late", "x"))
        assert ctl.run("move /z/ /a/ --prefix")[0] == 1
    text = ctl.out(MOVE)
    assert "this continues an unfinished run" in text
    run_undo(cli, text)
    assert (own_store.count(prefix="/z/"), own_store.count()) == (COUNT + 1, COUNT + 1)
    assert "continues" not in ctl.run(MOVE)[1]


def test_undo_printed_by_a_run_that_wrote_nothing(own_store, ctl, cli, monkeypatch):
    """It also takes back the next run, even if that needs only one transaction."""

    async def refuse(*_):
        raise RevstoreError("interrupted")

    with monkeypatch.context() as patch:
        patch.setattr(Writer, "_commit", refuse)
        [undo] = re.findall("whole or in part: revstore (.*)", ctl.run(MOVE)[2])
    own_store.delete(prefix="/z/")
    own_store.put("/z/only", "x")
    ctl.out(MOVE)
    cli.out(f"{undo} -y")
    assert list(contents(own_store)) == [b"/z/only"]


def test_undo_restores_before_it_deletes(own_store, ctl, cli, monkeypatch):
    """An interrupted undo of a move leaves every value somewhere in the store."""
    undo = ctl.run(MOVE)[1].rpartition("to undo it: revstore ")[2].strip()
    run_in_part(cli, f"{undo} -y", monkeypatch)
    assert own_store.count(prefix="/a/") == COUNT
    assert own_store.count(prefix="/z/") > 0


def test_undo_of_a_part_of_the_keys(own_store, ctl, cli, monkeypatch):
    """A receipt also works with a longer prefix."""
    undo = run_in_part(ctl, MOVE, monkeypatch)
    cli.out(undo.replace("/z/ /a/", "/z/000 -y"))
    assert own_store.count(prefix="/z/000") == 10
    assert own_store.count(prefix="/z/001") == 0


@pytest.mark.parametrize(
    "second", ["move /a/ /b/ --prefix", "move /a/ /z/ --prefix", "copy /a/0001 /z/0000"]
)
def test_actions_are_undone_newest_first(second, own_store, ctl, cli):
    """The second action and its undo are not taken for another client's changes."""
    before = contents(own_store)
    texts = [ctl.run(line)[1] for line in (MOVE, f"{second} -y")]
    for text in reversed(texts):
        run_undo(cli, text)
    assert contents(own_store) == before


def test_receipt_of_another_store_excuses_no_write(own_store, ctl, cli):
    """Without a match, a later action is like another client: its key is skipped."""
    undo = ctl.out("move /z/0000 /one -y").rpartition("to undo it: revstore ")[2]
    run_undo(cli, ctl.out("copy /z/0001 /z/0000 -y"))
    for path in Path(os.environ["XDG_STATE_HOME"]).glob("*/receipts/*"):
        path.write_text(re.sub(r'"footprint":\d+', '"footprint":1', path.read_text()))
    assert "('/z/0000') that changed again" in cli.run(f"{undo.strip()} -y")[2]
    assert own_store.get("/z/0000") is None


def test_receipt_is_private_and_expires(own_store, ctl, monkeypatch):
    """It has no value, survives a cut line, and a later command deletes it when old."""
    path = receipt_of(run_in_part(ctl, MOVE, monkeypatch))
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert "s3cret" not in path.read_text()
    path.write_bytes(path.read_bytes()[:-5])
    assert (
        f"--to-revision={own_store.get('/a/0000').mod_revision - 1} "
        in ctl.run(MOVE)[1]
    )
    os.utime(path, (0, path.stat().st_mtime - KEPT_S - 1))
    ctl.out("copy /a/0000 /b -y")
    assert not path.exists()


def test_compacted_run_is_named(own_store, ctl, cli, monkeypatch):
    """The rest can be written and undone, and the command says what the undo leaves."""
    run_in_part(ctl, MOVE, monkeypatch)
    own_store.compact()
    half = contents(own_store)
    code, text, errors = ctl.run(MOVE)
    assert (code, "has been compacted, so the undo leaves" in errors) == (0, True)
    run_undo(cli, text)
    assert contents(own_store) == half


def test_missing_receipt_is_refused(own_store, ctl, cli, monkeypatch):
    """The undo does not guess, and names the way to do without."""
    undo = run_in_part(ctl, MOVE, monkeypatch)
    receipt_of(undo).unlink()
    assert "or omit --receipt" in cli.error(f"{undo} -y")


def test_receipt_of_another_store(ctl, cli, monkeypatch):
    """A store with other writes at its revisions is neither continued nor undone."""
    undo = run_in_part(ctl, MOVE, monkeypatch)
    path = receipt_of(undo)
    path.write_text(re.sub(r'"footprint":\d+', '"footprint":1', path.read_text()))
    assert "is not the one in the receipt" in cli.error(f"{undo} -y")
    assert "continues" not in ctl.run(MOVE)[1]


def test_unwritable_directory(own_store, ctl, cli, monkeypatch, tmp_path):
    """The action still runs, and warns only if its undo may not be exact."""
    (tmp_path / "file").touch()
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "file"))
    before = contents(own_store)
    code, text, errors = ctl.run(MOVE)
    assert (code, "XDG_STATE_HOME" in errors) == (0, False)
    run_undo(cli, text)
    assert contents(own_store) == before
    send = AsyncClient.txn

    async def txn(*arguments):
        own_store.put("elsewhere", "")
        return await send(*arguments)

    monkeypatch.setattr(AsyncClient, "txn", txn)
    assert "set XDG_STATE_HOME" in ctl.run(MOVE)[2]
