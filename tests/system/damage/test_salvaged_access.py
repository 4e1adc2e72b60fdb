"""Damage to users and roles never opens a salvaged store, or locks its owner out."""

import re
from contextlib import closing

import pytest

import revstore
from revstore.interfaces.backend import Durability, WriteBatch
from revstore.plugin.manager import PluginManager
from revstore.proto.auth_pb2 import User
from revstore_commands.offline.salvage import salvage
from revstore_library.embedded.settings import make_settings
from revstore_member.state.auth import passwords
from revstore_member.state.auth.state import AuthState
from revstore_member.state.mvcc import tables
from tests.support.faults.damage import overwrite, page_start
from tests.system.damage.small_store import PAIRS, create, read

pytestmark = pytest.mark.slow

PLUGINS = PluginManager()
PASSWORD = "the old password"


@pytest.fixture
def data(tmp_path):
    def protect(replica):
        auth = AuthState(replica.store)
        hashed = passwords.hash_password(PASSWORD, passwords.COST_MIN)
        auth.put_user(User(name=b"root", password=hashed, roles=["root"]))
        auth.set_enabled(True)

    path = create(tmp_path / "data")
    with revstore.open(path) as store:
        store.run(protect)
    return path


def delete_rows(data, keyspace, start=b"", end=None):
    path = data / "member" / "lmdb"
    with closing(PLUGINS.make_backend("lmdb", path, tables.KEYSPACES)) as engine:
        batch = WriteBatch()
        batch.delete_range(keyspace, start, end)
        engine.write(batch, Durability.SYNC)


def save(path):
    """Return the new store's auth state, and the password that the report gives."""
    new = path.with_name("new")
    losses = salvage(path, make_settings(new), PLUGINS).losses
    printed = re.search(r"--user root:(\w+)", "\n".join(losses))
    with revstore.open(new) as store:
        auth = store.run(lambda replica: AuthState(replica.store))
    return auth, printed and printed[1]


@pytest.mark.parametrize(
    ("start", "end", "keeps_root"),
    [(b"", None, False), (b"user/", None, False), (b"enabled", b"enablee", True)],
)
def test_lost_rows(start, end, keeps_root, data):
    """Root keeps its password if its row is intact."""
    delete_rows(data, tables.AUTH, start, end)
    auth, password = save(data)
    assert auth.enabled
    assert (password is None) == keeps_root
    assert passwords.verify_password(password or PASSWORD, auth.users["root"].password)
    assert read(data.with_name("new")).keys() >= PAIRS.keys()


def test_an_unreadable_backend(data):
    """The log's last entries would otherwise be served to everyone."""
    overwrite(data / "member" / "lmdb" / "data.mdb", 0, b"\xff" * (1 << 16))
    auth, password = save(data)
    assert auth.enabled
    assert passwords.verify_password(password, auth.users["root"].password)


def test_a_backup_with_a_lost_switch(data):
    """Its checksum fails, and the page with the switch is unreadable."""
    backup = data.with_name("backup.db")
    with revstore.open(data) as store:
        store.backup(backup)
    overwrite(backup, page_start(backup, b"authEnabled"), b"\xff" * 64)
    auth, password = save(backup)
    assert auth.enabled
    assert passwords.verify_password(password or PASSWORD, auth.users["root"].password)


def test_other_damage_enables_nothing(tmp_path):
    """A store without users stays as it was."""
    data = create(tmp_path / "data")
    delete_rows(data, tables.LEASE)
    auth, password = save(data)
    assert (auth.enabled, password) == (False, None)
