"""Each command that can make a key permanent says so."""

import io
import sys
from pathlib import Path

import pytest

from tests.support.server import start_server

pytestmark = pytest.mark.slow


@pytest.mark.sample("revstore-*")
@pytest.mark.parametrize(
    "line",
    [
        "put key new",
        "txn",
        "copy other key --existing=overwrite -y",
        "move other key --existing=overwrite -y",
        "revert key --to-revision={} -y",
        "import in.csv --existing=overwrite",
    ],
)
def test_warning_only_for_a_leased_key(store, any_url, cli, monkeypatch, line):
    """The write has etcd's effect, and prints nothing more for a key without a lease."""
    Path("in.csv").write_text("key,value\nkey,new\n")
    for lease in (store.lease(600).id, 0):
        revision = store.put_many({"key": "new", "other": "new"}).revision
        store.put("key", "old value", lease=lease)
        monkeypatch.setattr(
            sys, "stdin", io.TextIOWrapper(io.BytesIO(b"\nput key new\n"))
        )
        code, _, errors = cli.ctl(any_url).run(line.format(revision))
        assert (code, store.get("key").value, store.get("key").lease) == (0, b"new", 0)
        assert "never expire" in errors if lease else not errors


def test_put_that_names_a_lease_or_none(own_store, revstore_url, cli):
    """A user who has chosen gets no warning, and no old value that was not asked for."""
    ctl, lease = cli.ctl(revstore_url), own_store.lease(600).id
    own_store.put("key", "old", lease=lease)
    assert ctl.out(f"put key new --lease={lease:x}") == "OK\n"
    assert ctl.out("put key new --lease=0") == "OK\n"
    assert ctl.json("put key new")["prev"] is None


def test_user_who_may_only_write(cli, tmp_path, monkeypatch):
    """The old pair cannot be read then, which must not fail the write."""
    with start_server("memory", tmp_path / "data", bcrypt_cost=4) as server:
        ctl = cli.ctl(server.url)
        for line in (
            *("user add root:r", "user grant-role root root", "user add ann:a"),
            *("role add blind", "role grant-permission blind write key"),
            *("user grant-role ann blind", "auth enable"),
        ):
            assert ctl.run(line)[0] == 0
        monkeypatch.setattr(
            sys, "stdin", io.TextIOWrapper(io.BytesIO(b"\nput key 2\n"))
        )
        assert ctl.out("put key 1 --user ann:a") == "OK\n"
        assert "SUCCESS" in ctl.out("txn --user ann:a")
        assert "permission denied" in ctl.error("put key 3 --prev-kv --user ann:a")
