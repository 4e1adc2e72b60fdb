"""Every command that takes a path says what it was given, and gives usable advice."""

import gzip
import lzma
import re
import shutil
import tarfile
import zipfile
from pathlib import Path

import pytest

import revstore
from revstore.common.file_kinds import wrong_kind
from revstore.common.text_files import read_text
from revstore.proto.kv_pb2 import KeyValue
from revstore_commands.ctl.transfer.export import open_writer
from revstore_commands.ctl.transfer.target import Format, replace_file
from tests.support.stores.archives import open_store

pytestmark = pytest.mark.slow

KINDS = {
    "keys.jsonl": "an export",
    "keys.json": "an export",
    "keys.csv": "an export",
    "keys.parquet": "a Parquet file",
    "backup": "a backup",
    "bare": "a bbolt database",
    "backup.gz": "a gzip file",
    "backup.xz": "an xz",
    "backup.zst": "a zstd file",
    "backup.zip": "a zip file",
    "backup.tar": "a tar file",
    "sheet": "a spreadsheet",
    "notes": "text",
    "empty": "an empty file",
    "segment": "a WAL segment",
    "data/member/lmdb/data.mdb": "an LMDB file",
    "object": "one object of an archive",
    "data": "a revstore data directory",
    "data/member": "a part of a data directory",
    "data/member/wal": "WAL segments",
    "etcd": "etcd's data directory",
    "archive": "an archive",
    "folder": "an ordinary directory",
    "new-folder": "an empty directory",
}
EXPORTS = "keys.jsonl keys.json keys.csv keys.parquet"
DIRECTORIES = "data data/member data/member/wal etcd archive folder new-folder"
STORES = "backup bare data etcd"
OFFLINE = "--endpoints http://127.0.0.1:1"
LOOPBACK = (
    "--listen-client-urls http://127.0.0.1:0 --listen-peer-urls http://127.0.0.1:0"
)
COMMANDS = {  # The command, its arguments, and the kinds that it goes on to read.
    "check": ("{}", "backup bare data"),
    "restore": ("{} --data-dir new", "backup bare"),
    "migrate": ("{} --data-dir new", "data etcd"),
    "config check": ("{}", "notes empty"),
    "archive list": ("{}", ""),
    "archive verify": ("file://{}", "archive"),
    "bench report": ("{}", ""),
    "ctl du": ("--file {}", STORES),
    "ctl du ": ("--data-dir {} --set lmdb.readahead=false", STORES),
    "ctl get": ("a --file {}", STORES),
    "ctl history": ("a --data-dir {}", STORES),
    "ctl defrag": ("--data-dir {}", "data"),
    "ctl snapshot status": ("{}", "backup bare"),
    "ctl import": (f"{{}} {OFFLINE}", f"{EXPORTS} empty"),
    "serve": (f"--data-dir {{}} {LOOPBACK}", DIRECTORIES),
    "check ": ("data --wal-dir {}", DIRECTORIES),
    "restore ": ("file://{} --data-dir new", "archive"),
}


@pytest.fixture(scope="module")
def samples(tmp_path_factory):
    root = tmp_path_factory.mktemp("samples")
    with open_store(root / "data", f"file://{root}/archive") as store:
        store.put("a", "1")
        store.backup(root / "backup")
    backup = (root / "backup").read_bytes()
    for name in EXPORTS.split():
        form = Format(name.partition(".")[2])
        with (root / name).open("wb") as file, open_writer(file, form, 1) as write:
            write((KeyValue(key=b"a", version=1), None))
    contents = {
        "bare": backup[:-32],
        "etcd/member/snap/db": backup[:-32],
        "backup.gz": gzip.compress(backup),
        "backup.xz": lzma.compress(backup),
        "backup.zst": b"\x28\xb5\x2f\xfd\x24\x00\x01\x00\x00",
        "folder/notes": b"",
        "notes": b"Remember the backup\n",
        "empty": b"",
        "unknown": bytes(range(256)) * 41,
    }
    for name, content in contents.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)
    (root / "new-folder").mkdir()
    shutil.copy(next(root.glob("data/member/wal/*.wal")), root / "segment")
    shutil.copy(next(root.glob("archive/*/*/log/0*")), root / "object")
    for name, member in (("backup.zip", "backup"), ("sheet", "xl/workbook.xml")):
        with zipfile.ZipFile(root / name, "w") as packed:
            packed.writestr(member, backup)
    with tarfile.open(root / "backup.tar", "w") as packed:
        packed.add(root / "backup", "backup")
    return root


def check_advice(cli, command, message):
    """Each flag belongs to the quoted command around it, or else to ``command``."""
    quoted = r"'revstore ((?:[a-z]+ ?)+)([^']*)'"
    for name, rest in [
        *re.findall(quoted, message),
        (command, re.sub(quoted, "", message)),
    ]:
        options = re.findall(r"--[a-z-]+", cli.out(f"{name} --help"))
        assert set(re.findall(r"(?<![\w/-])--[a-z-]+", rest)) <= set(options), message


@pytest.mark.parametrize("command", COMMANDS)
def test_a_wrong_path_is_named(command, samples, cli, monkeypatch):
    """It is not called damaged, and nothing is created."""
    monkeypatch.chdir(samples)
    arguments, accepted = COMMANDS[command]
    before = set(samples.rglob("*"))
    for name in sorted(KINDS.keys() - accepted.split()):
        code, out, message = cli.run(f"{command} {arguments.format(samples / name)}")
        assert (code in (1, 2), out) == (True, ""), (name, message)
        is_unpacked = (command, name) == ("ctl import", "backup.gz")
        assert KINDS["backup" if is_unpacked else name] in message, name
        assert not re.search("damaged|corrupt|truncated|a bug", message), name
        check_advice(cli, command, message)
    assert set(samples.rglob("*")) == before


@pytest.mark.parametrize(
    "command", ["check", "restore", "ctl du", "ctl snapshot status"]
)
def test_doubtful_files_get_usable_advice(command, samples, cli):
    """Only ``restore`` has --skip-hash-check, but all of these advised it."""
    Path("cut").write_bytes((samples / "backup").read_bytes()[:-5])
    for path in (Path("cut"), samples / "bare", samples / "unknown"):
        _, out, errors = cli.run(f"{command} {COMMANDS[command][0].format(path)}")
        assert "is damaged" not in out + errors or path.name == "cut"
        check_advice(cli, command, out + errors)


def test_damage_is_still_called_damage(samples, cli):
    """Text over a backup's first page does not make it a text file."""
    backup = (samples / "backup").read_bytes()
    Path("backup").write_bytes(b"key,value\n".ljust(4096) + backup[4096:])
    assert "is damaged: 1 readable keys" in cli.out("check backup", 1)
    with pytest.raises(revstore.errors.CorruptionError, match="it is an export"):
        revstore.restore(samples / "keys.csv", "new")


@pytest.mark.parametrize("fill", [b"\xff", b"\xaa", b" "])
def test_an_erased_beginning_is_not_text(fill, samples, cli):
    """Flash memory reads as 0xFF, which has no control character."""
    Path("erased").write_bytes(fill * (128 << 10) + (samples / "backup").read_bytes())
    _, out, errors = cli.run("check erased")
    assert ("destroyed" in out or "damaged" in out, "text" in errors) == (True, False)


@pytest.mark.parametrize(
    "text", ['{"key_file": "a"}', "key,value", "PAR1secret", "%PDF-", "RVSTDUMP", ""]
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_text_is_read_whatever_it_begins_with(text, encoding, tmp_path):
    """A password may begin like any format."""
    (tmp_path / "text").write_text(text, encoding)
    assert read_text(tmp_path / "text") == text


def test_paths_are_escaped(samples, cli):
    """A name's control characters reached the terminal."""
    shutil.copytree(samples / "archive", folder := Path("d\x1b[31mx"))
    with pytest.raises(revstore.errors.StorageError) as unwritten:
        replace_file(folder / "no/such").__enter__()
    with pytest.raises(revstore.errors.ConfigError) as unread:
        read_text(folder)
    for message in (wrong_kind(folder, "a file"), unwritten.value, unread.value):
        assert (str(message).isprintable(), r"d\x1b[31mx" in str(message)) == (
            True,
            True,
        )
