"""``bench record`` records an unchanged program that embeds a store."""

import signal
import sys
from base64 import b64encode

import pytest

from revstore.cli.main import main
from revstore_bench.workload import find_workload

pytestmark = pytest.mark.slow

PLAIN = """
import os, signal, revstore
store = revstore.open("secret-directory")
store.put_many({f"secret-key/{n:08}": "secret-value" * 10 for n in range(100)})
for n in range(300):
    assert bool(store.get(f"secret-key/{n % 150:08}")) == (n % 150 < 100)
assert next(store.range(prefix="secret-key/")).version == 1
assert "secret" not in open(os.environ["REVSTORE_RECORD"]).read()
os.kill(os.getpid(), signal.SIG{signal})
"""
ASYNCIO = """
import asyncio, revstore.aio
async def main():
    async with revstore.aio.open("data") as store:
        await asyncio.gather(*(store.put("key", str(n)) for n in range(50)))
        assert (await store.get("key")).value == b"49"
        assert len(await store.get_many(["key"] * 49)) == 49
asyncio.run(main())
"""
SHARED = """
import multiprocessing, revstore
def work(store, number):
    for n in range(50):
        store.put(f"{number}/{n:03}", "value")
with revstore.open("data", shared={shared}) as store:
    with multiprocessing.get_context("fork").Pool(2) as pool:
        pool.starmap(work, [(store, number) for number in range(3)])
        pool.close()
        pool.join()
    assert store.count() == 150
"""
EXPIRY = """
import revstore
with revstore.open("data") as store:
    for first in range(0, 100, 10):
        lease = store.lease(600)
        for n in range(first, first + 10):
            store.put(str(n), "value", lease=lease)
        lease.revoke()
"""
SHOP = """
import os, revstore
store = revstore.open("data")
store.put_many({f"/secret-goods/{n:03}": bytes(5000) for n in range(100)})
for n in range(60):
    store.put(f"/secret-log/{n:03}", bytes(50))
    for step in range(3):
        store.get(f"/secret-goods/{(3 * n + step) % 100:03}")
with open("samples", "w") as copy:
    copy.write(open(os.environ["REVSTORE_RECORD"]).read())
store.close()
"""


@pytest.fixture
def record(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def record(script, status=0, flags=()):
        program = [sys.executable, "-c", script]
        assert main(["bench", "record", *flags, "--", *program]) == status
        return find_workload("recorded.toml")

    return record


@pytest.mark.sample("KILL-1")
@pytest.mark.parametrize(("name", "status"), [("TERM", 0), ("KILL", 1)])
def test_program_that_is_killed(record, tmp_path, name, status):
    """All its calls are there, and none of its keys, values or paths."""
    found = record(PLAIN.replace("{signal}", name), status)
    assert found.mix == {"get": 99.3, "range": 0.331, "insert": 0.331}
    assert (found.keys, found.batch, found.value_bytes) == (100, 100, 120)
    assert (found.misses, found.runs_as) == (0.333, "embedded")
    assert "secret" not in (tmp_path / "recorded.toml").read_text()


def test_a_hangup_keeps_the_recording(record):
    """A closed terminal ends the program, but its hours of samples are not lost."""
    script = PLAIN.replace("getpid", "getppid").replace("{signal}", "HUP")
    script = f"import signal; signal.signal(signal.SIGHUP, signal.SIG_DFL){script}"
    previous = signal.signal(signal.SIGHUP, lambda *_: pytest.fail("not passed on"))
    try:
        assert record(script + "signal.alarm(60); signal.pause()").keys == 100
    finally:
        signal.signal(signal.SIGHUP, previous)


@pytest.mark.parametrize("names", [False, True])
def test_prefixes_of_a_program(record, tmp_path, names):
    """They are counted and kept apart. Their names leave the program only on request."""
    found = record(SHOP, flags=["--names"] if names else [])
    goods, log = found.prefixes
    assert (goods.keys, goods.value_bytes) == (100, 5000)
    assert (log.keys, log.value_bytes, list(log.mix)) == (60, 50, ["insert"])
    assert found.runs_on == "lmdb"
    assert ("secret" in (tmp_path / "recorded.toml").read_text()) == names
    encoded = b64encode(b"/secret-").decode()
    assert (encoded in (tmp_path / "samples").read_text()) == names


def test_asyncio(record):
    """Concurrent writes keep their order."""
    assert record(ASYNCIO).mix == {"get": 50, "put": 49, "insert": 1}


@pytest.mark.sample("True")
@pytest.mark.parametrize("shared", ["True", "'process'"])
def test_all_processes_of_a_shared_store(record, shared):
    """Workers that get the store as an argument are recorded too."""
    found = record(SHARED.replace("{shared}", shared))
    assert found.mix == {"count": 0.662, "insert": 99.3}
    assert (found.keys, found.key_order, found.runs_as) == (150, "time", "server")


def test_keys_that_end_with_their_lease(record):
    """They count as deletions, so that the store does not grow."""
    found = record(EXPIRY)
    assert (found.batch_of("insert"), found.batch_of("delete")) == (1, 10)
    assert found.mix["delete"] == found.mix["revoke"]
    assert found.mix["grant"] == found.mix["revoke"]
    assert found.leased == 1


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--", "true"], "opened no store"),
        (["no-such-program"], "cannot run"),
        (["--seconds=1", "true"], "--seconds is for a URL"),
        (["--out=a.txt", "true"], "must end with .toml"),
        (["--out=missing/a.toml", "true"], "cannot write"),
    ],
)
def test_mistakes(arguments, message, tmp_path, monkeypatch, capsys):
    """Each is named, and leaves no file."""
    monkeypatch.chdir(tmp_path)
    assert main(["bench", "record", *arguments]) == 2
    assert message in capsys.readouterr().err
    assert not list(tmp_path.iterdir())
