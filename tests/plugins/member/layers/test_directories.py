"""A directory records its layers, opens only with them, and is converted to others."""

import json
import shutil
from contextlib import closing

import pytest
from revstore_deflate.plugin import revstore_register_layer

from revstore.errors import ConfigError, CorruptionError, RevstoreError, StorageError
from revstore.hookspecs import BackendPlugin
from revstore.interfaces.backend import WriteBatch
from revstore.plugin.manager import PluginManager
from revstore_encrypt.cipher import Encryption
from revstore_lmdb.declarations import CAPABILITIES
from revstore_lmdb.plugin import make_backend
from revstore_member.replica.startup import conversion
from revstore_member.replica.startup.manifest import (
    MANIFEST,
    SPARE,
    layer_names,
    read_manifest,
)
from revstore_member.server.config.load import load_config
from revstore_member.server.member_settings import member_settings
from revstore_member.state.mvcc import tables
from tests.support.stores.converting import backends_of, open_store
from tests.support.stores.layers import (
    MARK,
    encrypt,
    fill_secrets,
    key,
    open_with,
    read_files,
    readable_files,
    secret,
    write_keys,
)
from tests.support.stores.released_data import contents


@pytest.fixture
def path(tmp_path):
    return tmp_path / "data"


def create(path, keys="1", **options):
    with open_with(path, path.parent, keys, **options) as store:
        fill_secrets(store)
        return describe(store)


def describe(store):
    identity = store.run(lambda r: (r.member_id, r.cluster_id, r.log_id))
    return identity, contents(store)


@pytest.mark.slow
@pytest.mark.sample("lmdb", "rocksdb")
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
def test_add_rotate_and_remove(path, tmp_path, backend):
    """Each step keeps the member, and leaves nothing that needs an earlier key."""
    options = {"wal_dir": tmp_path / "log"} if backend == "rocksdb" else {}
    expected = create(path, "", backend=backend, **options)
    (path / "damaged").mkdir()
    (path / "damaged" / "old").write_bytes(MARK)
    for keys in ("1", "21", ""):
        with open_with(path, tmp_path, keys, **options) as store:
            assert describe(store) == expected
            store.put(f"after {keys}", secret(2))
            expected = describe(store)
        assert bool(readable_files(tmp_path)) == (not keys)
        layer = encrypt(tmp_path, int(keys[0])) if keys else None
        with open_store(path, layer=layer, **options) as store:
            assert describe(store) == expected
        assert read_manifest(path)["format"] == (3 if keys else 2)
        assert backends_of(path) == {backend}


@pytest.mark.slow
@pytest.mark.long
def test_backends_change_with_and_without_their_layers(path, tmp_path):
    """The memory backend keeps its data in the snapshot inbox."""
    expected = create(path, "")
    steps = ("memory", "1"), ("memory", "21"), ("rocksdb", "2"), ("memory", "2")
    for backend, keys in (*steps, ("lmdb", "12")):
        with open_with(path, tmp_path, keys, backend=backend) as store:
            assert describe(store) == expected
        assert not readable_files(path)
        assert backends_of(path) == {backend}


def test_rewritten_log_keeps_old_entries(path, tmp_path):
    """Peers and listeners may still need those before the marker."""

    def read_log(replica):
        first, recovery = replica.wal.first_index(), replica.wal.recovery()
        return (
            first,
            recovery.snapshot,
            replica.wal.read(first, recovery.last_index + 1),
        )

    create(path, "", catchup_entries=30, snapshot_count=20)
    with open_store(path, catchup_entries=30) as store:
        first, marker, entries = store.run(read_log)
    assert 1 < first < marker.index
    with open_with(path, tmp_path, "1", catchup_entries=30) as store:
        new_first, new_marker, new_entries = store.run(read_log)
    assert new_first <= first + 1
    assert new_marker.index >= marker.index
    assert set(entries[1:]) <= set(new_entries)


def test_wrong_layers_and_keys_change_nothing(path, tmp_path):
    """None of them counts as damage, and leaving the setting out never decrypts."""
    create(path)
    before = read_files(path)
    for convert in (False, True):
        for layer, problem in [
            (None, "needs its key"),
            ([], "needs its key"),
            (encrypt(tmp_path, 2), r"cannot read .* key \w{8} is not in .*keys-2"),
            ("none", "needs its key" if convert else "has layer 'encrypt', not 'none'"),
        ]:
            with pytest.raises(ConfigError, match=problem):
                open_store(path, layer=layer, convert_backend=convert)
    assert read_files(path) == before


def test_plain_directory_needs_a_conversion(path, tmp_path):
    """The error names the setting."""
    create(path, "")
    with pytest.raises(ConfigError, match=r"'none', not 'encrypt'.*convert-backend"):
        open_store(path, layer=encrypt(tmp_path, 1))


def test_new_key_without_a_conversion_needs_both(path, tmp_path):
    """Old and new values lie side by side until the directory is converted."""
    create(path)
    with open_store(path, layer=encrypt(tmp_path, 2, 1)) as store:
        store.put("new", secret(3))
        expected = describe(store)
    for number in (1, 2):
        with pytest.raises(ConfigError, match="cannot read"):
            open_store(path, layer=encrypt(tmp_path, number))
    open_with(path, tmp_path, "21").close()
    with open_store(path, layer=encrypt(tmp_path, 2)) as store:
        assert describe(store) == expected


def test_damaged_record_is_not_taken_for_a_wrong_key(path, tmp_path):
    """The manifest's spare copy has a checksum."""
    expected = create(path)
    manifest = json.loads((path / MANIFEST).read_text())
    samples = manifest["layers"][0]["samples"]
    for layers in (
        [],
        [{"name": "encrypt", "samples": dict.fromkeys(samples, "00")}],
        7,
    ):
        (path / MANIFEST).write_text(json.dumps(manifest | {"layers": layers}))
        with open_store(path, layer=encrypt(tmp_path, 1)) as store:
            assert describe(store) == expected
    (path / MANIFEST).write_text(json.dumps(manifest | {"layers": [{}]}))
    (path / SPARE).unlink()
    with pytest.raises(CorruptionError):
        open_store(path, layer=encrypt(tmp_path, 1))


@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
@pytest.mark.parametrize("attack", ["change", "move"])
def test_tampering_is_detected(path, tmp_path, backend, attack):
    """The engine itself writes the row, so its own checksums are right."""
    create(path, backend=backend)
    place = path / "member" / backend
    with closing(PluginManager().make_backend(backend, place, tables.KEYSPACES)) as raw:
        with raw.snapshot() as view:
            own, other = view.get_many(tables.CURRENT, [b"secret", b"key/2"])
        batch = WriteBatch()
        changed = own[:-1] + bytes([own[-1] ^ 1])
        batch.put(tables.CURRENT, b"secret", other if attack == "move" else changed)
        raw.write(batch, raw.capabilities.durability_max)
    with (
        pytest.raises(RevstoreError, match="changed or moved"),
        open_store(path, layer=encrypt(tmp_path, 1)) as store,
    ):
        store.get("secret")


def test_layers_apply_in_order(path, tmp_path):
    """Compression comes first, and can be taken out from under the encryption."""
    plugins, value = PluginManager(), MARK * 100_000
    revstore_register_layer(plugins.register)
    layer = {"deflate": {}, **encrypt(tmp_path, 1)}
    with open_store(path, layer=layer, plugins=plugins) as store:
        store.put("large", value)
    assert sum(map(len, read_files(path).values())) < len(value) / 2
    with open_with(path, tmp_path, "1", plugins=plugins) as store:
        assert store.get("large").value == value
    assert layer_names(read_manifest(path)) == ["encrypt"]
    assert not readable_files(path)


def test_copy_of_the_log_is_compared(path, tmp_path, monkeypatch):
    """A failed conversion leaves the store as it was, and no staged file."""
    expected = create(path, "")
    names = set(path.rglob("*"))
    monkeypatch.setattr(conversion, "copy_log", lambda *_: None)
    with pytest.raises(StorageError, match="differs from the original"):
        open_with(path, tmp_path, "1")
    assert set(path.rglob("*")) == names
    with open_store(path) as store:
        assert describe(store) == expected


def test_file_has_the_options(path, tmp_path):
    """They serve the directory's layers, and also one that is being removed."""
    expected = create(path)
    keys = encrypt(tmp_path, 1)["encrypt"]["key_file"]
    (config := tmp_path / "revstore.toml").write_text(
        f'[layer.encrypt]\nkey_file = "{keys}"\n'
    )
    for options in ({}, {"layer": "none", "convert_backend": True}):
        with open_store(path, config=config, **options) as store:
            assert describe(store) == expected
        assert bool(readable_files(path)) == bool(options)


@pytest.mark.parametrize(
    ("layer", "kept"), [(None, True), ("", True), ("encrypt", True), ("none", False)]
)
def test_server_keeps_the_directorys_layers(path, tmp_path, layer, kept):
    """Only "none" removes them."""
    open_with(path, tmp_path, "1").close()
    flags = {"data-dir": f"{path}", "convert-backend": "true"}
    flags |= {} if layer is None else {"layer": layer}
    environ = {"REVSTORE_SET_ENCRYPT_KEY_FILE": "keys"}
    settings = member_settings(load_config(flags, environ, reads_directory=True))
    chosen = {layer.name: layer.options for layer in settings.layers}
    options = {"encrypt": {"key_file": "keys"}}
    assert (chosen, settings.old_layer_options) == (
        (options, {}) if kept else ({}, options)
    )


def test_key_without_its_layer_is_refused(path, tmp_path):
    """The store would be plain, though its owner has given it a key."""
    (config := tmp_path / "revstore.toml").write_text('[layer.encrypt]\nkey_file = "k"')
    with pytest.raises(ConfigError, match="has options, but is not enabled"):
        open_store(path, config=config)
    converts = {"convert-backend": "true", "set": ["encrypt.key-file=k"]}
    for flags in ({"config": f"{config}"}, converts):
        flags |= {"data-dir": f"{path}"}
        assert "is not enabled" in load_config(flags, {}).unsafe[0]
        assert not load_config(flags | {"layer": "none"}, {}).unsafe
    environ = {"REVSTORE_SET_ENCRYPT_KEY_FILE": "k"}
    assert load_config({"convert-backend": "true"}, environ).unsafe
    assert load_config({}, {"REVSTORE_LAYERS": "encrypt"}).unsafe


@pytest.mark.parametrize("locks", [True, False])
def test_store_outside_the_directory_is_not_overwritten(path, tmp_path, locks):
    """The copy would open the same store, and begin by clearing it."""
    opened = []

    def open_far(directory, keyspaces, options):
        if locks or not opened:
            opened.append(make_backend(tmp_path / "far", keyspaces, None))
        return opened[-1]

    (tmp_path / "far").mkdir()
    plugins = PluginManager()
    far = BackendPlugin(
        name="far", summary="", capabilities=CAPABILITIES, factory=open_far
    )
    plugins.register(far)
    expected = create(path, "", backend="far", plugins=plugins)
    opened.clear()
    with pytest.raises(ConfigError, match=r"outside its directory.*revstore migrate"):
        open_with(path, tmp_path, "1", plugins=plugins)
    opened.clear()
    with open_store(path, plugins=plugins) as store:
        assert describe(store) == expected


@pytest.mark.slow
@pytest.mark.sample("True")
@pytest.mark.parametrize("shared", [True, "process"])
def test_shared_store(path, tmp_path, shared):
    """Every process names the layer, since any may become the owner."""
    options = {"layer": encrypt(tmp_path, 1), "shared": shared}
    with open_store(path, **options) as first, open_store(path, **options) as second:
        second.put("secret", secret(1))
        assert first.get("secret").value == secret(1)
        assert not readable_files(path)


@pytest.mark.slow
def test_shared_store_keeps_its_key_file(path, tmp_path, monkeypatch):
    """Any spelling of the path joins, and a takeover finds it after a ``chdir``."""
    file = write_keys(tmp_path / "keys", 1)
    monkeypatch.chdir(tmp_path)
    with (
        open_store(path, layer={"encrypt": {"key_file": file}}, shared=True) as first,
        open_store(
            path, layer={"encrypt": {"key_file": "keys"}}, shared=True
        ) as second,
    ):
        first.put("secret", secret(1))
        monkeypatch.chdir(path)
        first.close()
        assert second.get("secret").value == secret(1)


@pytest.mark.parametrize("place", ["log", "data/member/lmdb", "data/damaged"])
@pytest.mark.parametrize("is_linked", [False, True])
def test_conversion_never_deletes_the_key(path, tmp_path, place, is_linked):
    """It clears these directories, and the log's disk may look like a safe place."""
    options = {"wal_dir": tmp_path / "log"}
    expected = create(path, "", **options)
    (tmp_path / place).mkdir(exist_ok=True)
    name = file = write_keys(tmp_path / place / "store.key", 1)
    if is_linked:
        (name := tmp_path / "link").symlink_to(file)
    layer = {"encrypt": {"key_file": f"{name}"}}
    with pytest.raises(ConfigError, match=r"would delete .*; move it"):
        open_store(path, layer=layer, convert_backend=True, **options)
    assert file.exists()
    with open_store(path, **options) as store:
        assert describe(store) == expected


def test_log_names_the_key(path, tmp_path, caplog):
    """A new key in second place rotates nothing, which an operator must be able to see."""
    create(path)
    old, new = (Encryption([key(number)], path).form for number in (1, 2))
    caplog.set_level("INFO", "revstore")
    for keys, used, unused in (("12", old, new), ("21", new, old)):
        caplog.clear()
        open_with(path, tmp_path, keys).close()
        (line,) = (r for r in caplog.records if "writing through" in r.getMessage())
        assert used in f"{vars(line)}"
        assert unused not in f"{vars(line)}"


def test_copied_directory_opens_with_the_key(path, tmp_path):
    """No value is bound to its path."""
    expected = create(path)
    copy = shutil.copytree(path, tmp_path / "copy")
    with open_store(copy, layer=encrypt(tmp_path, 1)) as store:
        assert describe(store) == expected
