"""``export`` and ``import`` with servers."""

import gzip
import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

from revstore_commands.ctl.transfer import importer
from revstore_commands.ctl.transfer.importer import Importer
from tests.support.etcd import ETCD, needs_etcd, needs_tools, tool
from tests.support.servers.fixtures import REQUEST_BYTES_MAX, TXN_OPS_MAX


def contents(store):
    return {pair.key: pair.value for pair in store.range()}


def write_lines(pairs):
    lines = (json.dumps({"key": key, "value": value}) for key, value in pairs.items())
    Path("in").write_text("\n".join(lines))


@pytest.mark.slow
@pytest.mark.sample("revstore")
def test_a_round_trip_fits_the_servers_limits(store, any_url, cli):
    """Many keys and the largest values come back; a larger one stops all writes."""
    ctl = cli.ctl(any_url)
    expected = {b"\xff%d" % n: b"\x00%d" % n for n in range(3 * TXN_OPS_MAX)}
    for start in range(3):
        store.put_many(list(expected.items())[start::3])
    large = {b"k" * 1000: b"x" * (REQUEST_BYTES_MAX - 1100)}  # No room for a guard.
    revision = store.put_many(large).revision
    for name in ("out.jsonl", "out.parquet"):
        store.delete(prefix="")
        assert ctl.json(f"export {name} --rev {revision}")["revision"] == revision
        assert ctl.json(f"import {name}")["written"] == len(expected) + 1
        assert contents(store) == expected | large
    assert ctl.json("import out.parquet")["unchanged"] == len(expected) + 1
    for excess in (1, 1_000_000):  # The second also exceeds the transport's limit.
        write_lines({"new": "", "huge": "x" * (REQUEST_BYTES_MAX + excess)})
        assert "line 2: key 'huge' has" in ctl.error("import in")
    assert store.get("new") is None


@pytest.mark.slow
def test_existing_keys_are_replaced_only_on_request(own_store, revstore_url, cli):
    """By default, a conflict stops the import before its first write."""
    ctl = cli.ctl(revstore_url)
    own_store.put("b", "old")
    write_lines({"a": "1", "b": "2"})
    assert "line 2: key 'b' already exists" in ctl.error("import in")
    ctl.out("import in --existing=overwrite --dry-run")
    assert contents(own_store) == {b"b": b"old"}
    assert "1 key; 0 unchanged, 1 skipped" in ctl.out("import in --existing=skip")
    assert contents(own_store) == {b"a": b"1", b"b": b"old"}
    ctl.out("import in --existing=overwrite")
    assert contents(own_store) == {b"a": b"1", b"b": b"2"}


@pytest.mark.slow
def test_leased_keys_need_a_decision(own_store, revstore_url, cli):
    """A temporary key never becomes permanent, or disappears, by default."""
    ctl, lease = cli.ctl(revstore_url), own_store.lease(600)
    own_store.put("lock", "", lease=lease)
    assert "1 with a lease" in ctl.out("export out")
    own_store.delete("lock")
    assert "has a lease" in ctl.error("import out")
    assert ctl.json("import out --leases=skip")["skipped"] == 1
    ctl.out("import out --leases=keep")
    assert own_store.get("lock").lease == lease.id
    own_store.revoke(lease)
    assert "does not exist" in ctl.error("import out --leases=keep")
    ctl.out("import out --leases=detach")
    assert own_store.get("lock").lease == 0


@pytest.mark.slow
def test_an_interrupted_import_can_be_repeated(
    own_store, revstore_url, cli, monkeypatch
):
    """After SIGTERM it reports what it wrote, and a rerun from a pipe adds the rest."""
    ctl, total = cli.ctl(revstore_url), 3 * TXN_OPS_MAX
    write_lines({f"k{number}": "v" for number in range(total)})
    write_batch = Importer._write_batch

    async def stop_after_one(self, batch):
        if self.counts.written:
            signal.raise_signal(signal.SIGTERM)
        await write_batch(self, batch)

    with monkeypatch.context() as patch:
        patch.setattr(Importer, "_write_batch", stop_after_one)
        error = ctl.error("import in")
    assert "stopped after writing 32 keys" in error
    assert 32 <= own_store.count() <= 64
    reader, writer = os.pipe()
    os.write(writer, Path("in").read_bytes())
    os.close(writer)
    with open(reader) as pipe:
        monkeypatch.setattr(sys, "stdin", pipe)
        ctl.out("import -")
    assert [pair.version for pair in own_store.range()] == [1] * total


@pytest.mark.slow
def test_a_failed_export_leaves_the_old_file(own_store, revstore_url, cli, tmp_path):
    """Nothing is replaced or left behind, and standard output gets only records."""
    ctl = cli.ctl(revstore_url)
    own_store.put("a", "1")
    Path("out").write_text(old := ctl.out("export -"))
    assert "compacted" in ctl.error("export out --rev 1")
    assert {file.name: file.read_text() for file in tmp_path.iterdir()} == {"out": old}
    assert "cannot be written" in ctl.error("export missing/out")
    os.symlink("loop", "loop")
    assert "cannot be written" in ctl.error("export loop")
    assert json.loads(ctl.out("export -"))["value"] == "1"


@pytest.mark.slow
@pytest.mark.etcd
@pytest.mark.parametrize(
    "version",
    [pytest.param("3.4", marks=needs_etcd), pytest.param("3.7", marks=needs_tools)],
)
def test_the_output_of_get_imports(version, own_store, revstore_url, cli):
    """Real output comes back, whole or split, and --keys-only erases no value."""
    program = tool("etcdctl") if version == "3.7" else f"{ETCD}ctl"
    ctl = cli.ctl(revstore_url)
    expected = {b"/app/cfg": b"true", b"/app/empty": b"", b"/app/\xff": b"\0\r\n"}
    own_store.put_many(expected)

    def get(*flags):
        command = [program, "--endpoints", revstore_url, "get", "/", "--prefix", *flags]
        return subprocess.check_output(command, env={})

    whole = get("-w", "json")
    split = "\n".join(json.dumps(pair, indent=2) for pair in json.loads(whole)["kvs"])
    files = [whole, split.encode(), ctl.out("get / --prefix -w json").encode()]
    for content, advice in (
        (get("-w", "json", "--keys-only"), "--allow-empty-values"),
        (ctl.out("get / --prefix --keys-only -w json").encode(), "--keys-only"),
        (get(), "'etcdctl get' needs -w json"),
        (get("-w", "fields"), "'etcdctl get' needs -w json"),
        (get("-w", "protobuf"), "'etcdctl get' needs -w json"),
    ):
        Path("in").write_bytes(content)
        assert advice in ctl.error("import in --existing=overwrite")
    for content in files:
        own_store.delete(prefix="")
        Path("in").write_bytes(content)
        ctl.out("import in")
        assert contents(own_store) == expected


def lease_groups(store):
    """Return the TTL and the keys of each lease that has keys."""
    leases = {pair.lease for pair in store.range()} - {0}
    found = (store.time_to_live(lease, keys=True) for lease in leases)
    return sorted((info.granted_ttl_s, sorted(info.keys)) for info in found)


@pytest.mark.slow
def test_new_leases_have_the_same_ttl_and_keys(store, any_url, cli):
    """In every format, and also when a rerun adds the keys that are missing."""
    ctl, leases = cli.ctl(any_url), [store.lease(ttl) for ttl in (600, 600, 900)]
    for key, lease in zip("abcde", [*leases, leases[0], 0], strict=True):
        store.put(key, "v", lease=lease)
    expected, names = lease_groups(store), ("out.jsonl", "out.csv", "out.parquet")
    for name in names:
        ctl.out(f"export {name}")
    assert ctl.json("import out.csv --leases=new")["unchanged"] == 5
    for name in names:
        for lease in store.leases():
            store.revoke(lease)
        assert "--leases=new" in ctl.error(f"import {name}")
        ctl.out(f"import {name} --leases=new --dry-run")
        assert store.leases() == []
        assert ctl.json(f"import {name} --leases=new")["written"] == 4
        store.delete("d")
        assert ctl.json(f"import {name} --leases=new")["written"] == 1
        ctl.out(f"import {name} --leases=new --existing=overwrite")
        assert (lease_groups(store), len(store.leases())) == (expected, 3)


@pytest.mark.slow
def test_leases_without_a_ttl(store, any_url, cli):
    """An ended lease's keys are skipped, and an unknown TTL is asked for."""
    ctl, lease = cli.ctl(any_url), store.lease(600)
    revision = store.put("a", "v", lease=lease).revision
    store.revoke(lease)
    ctl.out(f"export ended --rev {revision}")
    code, out, warning = ctl.run("import ended --leases=new")
    assert (code, "1 skipped" in out, "had ended" in warning) == (0, True, True)
    Path("old").write_text('{"key": "b", "value": "v", "lease": "1f"}')
    assert "--lease-ttl" in ctl.error("import old --leases=new")
    assert store.count() == 0
    for name in ("ended", "old"):
        ctl.out(f"import {name} --leases=new --lease-ttl 5m")
    assert lease_groups(store) == [(300, [b"a"]), (300, [b"b"])]


@pytest.mark.slow
def test_a_new_lease_that_expires_at_once_is_granted_again(
    own_store, revstore_url, cli, monkeypatch
):
    """A short TTL can end between the grant and the write."""
    grant, granted = importer.with_new_leases, []

    async def expire_first(client, *arguments):
        granted.append(await grant(client, *arguments))
        if len(granted) == 1:
            await client.revoke(granted[0][0].lease)
        return granted[-1]

    monkeypatch.setattr(importer, "with_new_leases", expire_first)
    Path("in").write_text('{"key": "a", "value": "v", "lease": "1", "ttl": 600}')
    cli.ctl(revstore_url).out("import in --leases=new")
    assert (lease_groups(own_store), len(granted)) == ([(600, [b"a"])], 2)


@pytest.mark.slow
def test_a_rounded_lease_id_is_never_kept(own_store, revstore_url, cli):
    """etcd's IDs are consecutive, so the rounded one may be another client's lease."""
    ctl, lease = (
        cli.ctl(revstore_url),
        own_store.lease(600, lease_id=7587899849494316000),
    )
    pair = {"key": "L2E=", "value": "eA==", "lease": lease.id}
    Path("in").write_text(json.dumps({"kvs": [pair]}))
    assert "looks rounded" in ctl.error("import in --leases=keep")
    assert "may be merged" in ctl.run("import in --leases=new --lease-ttl 600")[2]
    assert own_store.get("/a").lease not in (0, lease.id)


@pytest.mark.slow
def test_the_file_name_selects_the_format(own_store, revstore_url, cli):
    """Each export imports back and can be replaced; other formats are refused."""
    ctl = cli.ctl(revstore_url)
    own_store.put("a", "1")
    lines, table = b'{"key": "a"', b"\xef\xbb\xbfkey_escaped"
    starts = dict.fromkeys(
        ["k", "k.ndjson", "k.2027-01-01", "k.gz", "k.jsonl.gz"], lines
    )
    starts |= {"k.CSV": table + b",", "k.tsv.gz": table + b"\t", "k.parquet": b"PAR1"}
    starts |= {"k.json --format json": b"[\n{", "k.xlsx --format jsonl": lines}
    for arguments, start in starts.items():
        name = arguments.split()[0]
        for _ in range(2):
            ctl.out(f"export {arguments}")
        content = Path(name).read_bytes()
        assert (gzip.decompress(content) if ".gz" in name else content).startswith(
            start
        )
        assert ctl.json(f"import {name}")["unchanged"] == 1
    assert "--format=json" in ctl.run("export k.json")[2]
    assert Path("k.json").read_bytes().startswith(lines)
    for name in ("n.xlsx", "n.yaml", "n.jsonl.zst", "n.tar.gz", "n.db", "n.parquet.gz"):
        ctl.error(f"export {name}", 2)
        assert not Path(name).exists()
    own_store.put("long", "\n" * 9000)
    assert "Excel cuts cells" in ctl.run("export k.csv")[2]


@pytest.mark.slow
def test_an_export_replaces_only_exports(own_store, revstore_url, cli):
    """``export app/`` replaced the file ``app`` with the whole store."""
    ctl = cli.ctl(revstore_url)
    own_store.put_many({"app/mode": "on", "none/such/key": ""})
    Path("app").write_text("my notes")
    own_store.backup("saved")
    before = {path: path.read_bytes() for path in Path().iterdir()}
    for name in ("app/", ".", "none/such"):
        assert f"export keys.jsonl --prefix {name}" in ctl.error(f"export {name}", 2)
    assert "it is a text file" in ctl.error("export app")
    assert "it is a backup" in ctl.error("export saved")
    assert {path: path.read_bytes() for path in Path().iterdir()} == before
    code, _, warning = ctl.run("export app --force")
    assert (code, "--prefix app/" in warning) == (0, True)
    assert ctl.json("import app")["unchanged"] == 2


@pytest.mark.slow
def test_other_files_with_keys_are_not_replaced(own_store, revstore_url, cli):
    """Whatever ``import`` began to read was taken for an export."""
    ctl = cli.ctl(revstore_url)
    for name in ("empty.jsonl", "empty.csv", "empty.pq", "empty --format=json") * 2:
        ctl.out(f"export {name}")
    for content in (
        *('{"key": "sk-live-123"}', '{"key": "a", "value": "1"}', "key,value\na,1\n"),
        *('{"header": {"alg": "none"}}', '{"revision": "abc", "count": 7}'),
        *('{"header": {"revision": 1}}', '{"key": "a", "value": "'),
    ):
        Path("mine").write_text(content)
        message = ctl.error("export mine")
        assert ("--force" in message, "it is an export" in message) == (True, False)
        assert Path("mine").read_text() == content


@pytest.mark.slow
def test_a_negative_lease_is_exported(store, any_url, cli):
    """The API allows such IDs, although the client's methods do not."""
    for path, body in (
        ("lease/grant", {"ID": "-6", "TTL": 600}),
        ("kv/put", {"key": "YQ==", "value": "MQ==", "lease": "-6"}),
    ):
        urlopen(f"{any_url}/v3/{path}", json.dumps(body).encode()).close()
    try:
        record = json.loads(cli.ctl(any_url).out("export -"))
    finally:
        urlopen(f"{any_url}/v3/lease/revoke", b'{"ID": "-6"}').close()
    assert (record["lease"], record["ttl"]) == ("-6", 600)


@pytest.mark.slow
def test_two_files_do_not_share_a_new_lease(own_store, revstore_url, cli):
    """Both use the ID that the error message suggests."""
    for key in "aba":
        record = {"key": key, "value": "v", "lease": "1", "ttl": 600}
        Path("in").write_text(json.dumps(record))
        cli.ctl(revstore_url).out("import in --leases=new --existing=overwrite")
    assert lease_groups(own_store) == [(600, [b"a"]), (600, [b"b"])]


@pytest.mark.slow
def test_a_descriptor_is_appended_to(own_store, revstore_url, tmp_path):
    """``export /dev/stdout >> file`` replaced the file, and added its summary."""
    own_store.put("a", "1")
    command = [sys.executable, "-m", "revstore", "ctl", "--endpoints", revstore_url]
    (path := tmp_path / "out").write_text("first\n")
    for stream in ("stdout", "stderr"):
        with path.open("ab") as file:
            arguments = [*command, "export", f"/dev/{stream}"]
            subprocess.run(arguments, check=True, **{stream: file})
    first, *records = path.read_text().splitlines()
    assert (first, [json.loads(line)["key"] for line in records]) == (
        "first",
        ["a"] * 2,
    )
