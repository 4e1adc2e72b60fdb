"""Runs and type-checks the examples in the documentation and in ``examples``."""

from __future__ import annotations

import os
import pkgutil
import re
import sys
import tempfile
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import revstore
from revstore import errors
from revstore_library.client import admin
from tests.support.manual import page, section
from tests.support.programs import run_python
from tests.support.repository import REPOSITORY

EXAMPLES = REPOSITORY / "examples"
PYRIGHT = """{
  "typeCheckingMode": "strict",
  "reportMissingTypeStubs": false,
  "reportDuplicateImport": false
}"""
CLIENT_SECTION = "Connect to a server or etcd"
TYPED_PROGRAM = """
import revstore
from revstore import Compare, Delete, Get, Operation, Put, Txn
from revstore.codecs import Json, MsgPack
from revstore.recipes import AsyncQueue, Lock, Queue, Registration

async def work(queue: AsyncQueue[int, int]) -> int:
    async for job in queue.jobs():
        async with job:
            return job.value
    async with await queue.take() as job:
        return job.value

store: revstore.TypedStore[int | None] = revstore.open(
    ":memory:", codec=Json[int | None](int | None)
)
with Queue(store, "jobs").take() as job:
    number: int | None = job.value
    with Lock(store, b"a") as lock, Lock(store, "b").take() as held:
        store.txn([job.holds, lock.holds, held.holds], [Put("a", 1)])
text = revstore.open(":memory:", codec=MsgPack(int | str)).get("a")
rows: int = store.to_arrow().num_rows
steps: list[Operation] = [Put("a", "1"), Get("a"), Txn(success=[Put("b", b"1")])]
store.plain.txn([Compare.version("a", "=", 0), Compare.value("a", "=", "1")], steps)
store.txn([Compare.value("a", "=", 1)], [Put("a", 1), Delete("b")])
store.plain.txn(success=[Put("a", object())])  # type: ignore[arg-type]
store.txn([Compare.value("a", "=", "1")])  # type: ignore[arg-type]
revstore.open("data", max_txn_op=5)  # type: ignore[call-overload]
is_owner: bool = revstore.open("data", shared=True, max_txn_ops=5).is_owner
total: int = store.plain.with_codec(Json(int)).update("a", lambda n: n + 1, default=0)
size: int = store.transact(lambda tx: len(tx.on(store.plain).get("a", b"")))
store.update("a", lambda old: (old or 0) + 1, guard=held.holds)
store.update("a", lambda old: "1")  # type: ignore[arg-type, return-value]
deleted: int = store.delete("a").deleted
with Registration(store, "a", 1) as registration:
    registration.put("1")  # type: ignore[arg-type]
with store.namespace("a/").mirror() as mirror:
    numbers: list[int | None] = [pair.value for pair in mirror.snapshot()]
names = store.namespace("b/", Json(str)).mirror()
upper = [change.new.value.upper() for change in names.changes() if change.new]
store.plain.namespace("c/", Json(int)).put("a", "1")  # type: ignore[arg-type]
for event in store.plain.history():
    if event.value is not None:
        print(event.value.decode())
"""
SERVICE = """
from fastapi.testclient import TestClient
from config_service import app
with TestClient(app) as web:
    revision = web.put("/mail", json={"port": 25}).json()
    assert web.put("/mail", json={"port": 26}).status_code == 409
    response = web.get("/mail")
    assert response.json() == {"port": 25}
    assert response.headers["etag"] == str(revision)
    assert web.put(f"/mail?if_revision={revision}", json={"port": 26}).status_code == 200
    web.portal.call(app.state.config.plain.put, "bad", "[]")
    assert web.patch("/mail", json={"tls": True}).status_code == 200
    assert web.get("/mail").json() == {"port": 26, "tls": True}
    assert (response := web.get("/bad")).status_code == 500
    web.put(f"/bad?if_revision={response.headers['etag']}", json={})
    assert web.get("/bad").json() == {}
    assert web.get("/none").status_code == 404
    web.portal.call(app.state.mirror.close)
    assert web.get("/mail").status_code == 503
"""


def blocks(text: str) -> list[str]:
    return re.findall(r"^```python\n(.*?)^```$", text, re.M | re.S)


def library_blocks(title: str) -> list[str]:
    return blocks(section("library.md", title))


def library_tour() -> str:
    """Join the library's examples that use an open ``store`` into one program."""
    text = page("library.md").replace(section("library.md", CLIENT_SECTION), "")
    return "".join(blocks(text[text.index("## Read and write") :]))


def programs(name: str) -> list[str]:
    """Return the examples of a page that need no server, each a whole program."""
    if name != "library":
        return blocks(page(f"{name}.md"))
    opening = blocks(page("library.md").partition("## Read and write")[0])
    start = "import revstore\nstore = revstore.open('data')\n"
    return [*opening, f"{start}{library_tour()}store.close()\n"]


def define(name: str, function: str) -> Any:
    """Return a function that an example defines."""
    (code,) = (code for code in blocks(page(name)) if f"def {function}" in code)
    names = {"revstore": revstore, "Compare": revstore.Compare, "Put": revstore.Put}
    exec(code, names)
    return names[function]


def run_example(folder: Path, *arguments: str, **env: str) -> str:
    env |= {"PYTHONPATH": os.pathsep.join([str(EXAMPLES), *sys.path])}
    return run_python(*arguments, cwd=folder, env={"HOME": str(folder), **env})


@pytest.mark.slow
@pytest.mark.sample("library", "../README")
@pytest.mark.parametrize("name", ["library", "embedding", "../README"])
def test_examples_run_twice(tmp_path: Path, name: str) -> None:
    """Each example also runs on the directory that the page's examples have left."""
    assert programs(name)
    for code in programs(name) * 2:
        run_python("-c", code, cwd=tmp_path)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("kind", ["shared", "http", "tcp", "etcd"])
def test_examples_work_on_any_store(
    kind: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """Only the line that opens the store differs, as the guide says."""
    if kind == "shared":
        call = "open('data', shared='process')"
    elif kind == "etcd":
        call = f"connect({request.getfixturevalue('etcd_url')!r})"
    else:
        call = f"connect({request.getfixturevalue('server_urls')[kind]!r})"
    start = f"import revstore\nstore = revstore.{call}\nstore.delete(prefix='')\n"
    output = run_python("-c", f"{start}{library_tour()}store.close()", cwd=tmp_path)
    assert "skipping b'typed/0'" in output
    assert "b'to: ada'" in output
    assert "attempt 2 failed" in output


def test_client_examples(server_urls: dict[str, str]) -> None:
    """The client's examples run twice, and so do a watch and the leases on it."""
    watch, *_ = library_blocks("Watch for changes")
    leases = library_blocks("Let keys expire")
    examples = [*library_blocks(CLIENT_SECTION), watch, *leases]
    assert len(examples) >= 7
    for code in examples * 2:
        with revstore.connect(server_urls["http"]) as client:
            names = {"client": client, "store": client, "revstore": revstore}
            exec(code.replace("http://127.0.0.1:2379", server_urls["http"]), names)


@pytest.mark.parametrize("fate", ["acknowledged", "dropped", "applied", "applied late"])
def test_put_once(fate: str, revstore_store: revstore.Store) -> None:
    """Whatever becomes of the first attempt, one write is made and reported."""
    put_once = define("library.md", "put_once")
    attempts = count()

    def txn(**request: Any) -> Any:
        attempt = next(attempts)
        if (fate, attempt) in [("applied", 0), ("applied late", 1)]:
            revstore_store.txn(**request)
        if attempt == 0 and fate != "acknowledged":
            raise errors.OutcomeUnknown(errors.Code.UNAVAILABLE, "no response")
        return revstore_store.txn(**request)

    client = SimpleNamespace(txn=txn, get=revstore_store.get)
    assert put_once(client, "once", b"v", 0)
    assert not put_once(client, "once", b"w", 0)
    assert [event.value for event in revstore_store.history("once")] == [b"v"]


def test_client_names() -> None:
    """The client's names and administrative methods in the guide exist."""
    text = page("library.md")
    for name in re.findall(r"`revstore\.client\.(\w+)`", text):
        assert name in revstore.client.__all__
    for service in (admin.Cluster, admin.Maintenance):
        (line,) = re.findall(rf"`client.{service.__name__.lower()}` has (.*)", text)
        assert set(re.findall(r"`(\w+)`", line)) <= set(dir(service))


def test_error_names() -> None:
    """Each error is where the guide says, and has the base class that it says."""
    cells = re.findall(r"^\| (`.*?`) \|", section("library.md", "Handle errors"), re.M)
    names = re.findall(r"`(.*?)`", " ".join(cells))
    found = [
        pkgutil.resolve_name(name if "." in name else f"revstore.errors.{name}")
        for name in names
    ]
    assert all(issubclass(error, revstore.RevstoreError) for error in found)
    api_errors = [error for error in found if issubclass(error, errors.ApiError)]
    assert api_errors == found[names.index("LimitError") : names.index("ApiError") + 1]


def test_election_and_fencing(revstore_store: revstore.Store) -> None:
    """The election runs, and a former holder's write fails whoever holds the lock."""
    store = revstore_store
    election = "".join(library_blocks("Elect a leader"))
    exec(election, {"store": store, "Put": revstore.Put})
    assert store.get("schedule") is not None
    write = define("reference/locks.md", "write_as_holder")
    created = store.put(b"job/1", b"").revision
    assert write(store, b"job/1", created)
    store.delete(b"job/1")
    assert not write(store, b"job/1", created)
    store.put(b"job/1", b"")
    assert not write(store, b"job/1", created)


@pytest.mark.slow
@pytest.mark.long
def test_examples_type_check(tmp_path: Path) -> None:
    """The examples pass strict type checking."""
    start = "import revstore\nclient = revstore.connect('http://127.0.0.1:2379')\n"
    on_client = [start + code for code in library_blocks(CLIENT_SECTION)]
    everything = [*programs("library"), *programs("embedding"), *on_client]
    for number, code in enumerate(everything):
        (tmp_path / f"example{number}.py").write_text(code)
    (tmp_path / "typed.py").write_text(TYPED_PROGRAM)
    (tmp_path / "pyrightconfig.json").write_text(PYRIGHT)
    mypy = ["mypy", "--strict", "--config-file=", "--follow-imports=silent"]
    run_python("-m", *mypy, *map(str, tmp_path.glob("*.py")), cwd=tmp_path)
    for folder in (tmp_path, EXAMPLES):
        run_python("-m", "pyright", "--pythonpath", sys.executable, "-p", str(folder))


def test_memory_stores_are_temporary(
    revstore_store: revstore.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In-memory stores are independent, and remove their files when closed."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with revstore.open(":memory:") as store:
        store.put("a", "1")
        assert revstore_store.get("a") is None
        assert any(tmp_path.iterdir())
    assert not any(tmp_path.iterdir())


def test_import_is_lazy() -> None:
    """``import revstore`` loads no heavy dependencies, yet exposes every name."""
    modules = run_python("-c", "import sys, revstore; print(*sys.modules)").split()
    assert {"revstore_library.embedded", "revstore_member.server"}.isdisjoint(modules)
    assert {"google.protobuf", "msgspec", "asyncio"}.isdisjoint(modules)
    assert set(revstore.__all__) == set(dir(revstore))
    assert all(getattr(revstore, name) is not None for name in revstore.__all__)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("remote", [False, True], ids=["embedded", "server"])
def test_example_programs(
    tmp_path: Path, remote: bool, server_urls: dict[str, str]
) -> None:
    """Both example apps work with an embedded store and with a server."""
    url = server_urls["http"]
    with revstore.connect(url) as client:
        client.delete(prefix="")
    queue = (str(EXAMPLES / "job_queue.py"), url if remote else "data")
    assert run_example(tmp_path, *queue, "add", "one", "two") == "2 jobs\n"
    assert run_example(tmp_path, *queue, "work") == "one\ntwo\n2 done\n"
    run_example(tmp_path, "-c", SERVICE, **({"STORE": url} if remote else {}))


@pytest.mark.slow
def test_notebook_session(tmp_path: Path) -> None:
    """The session can be rerun on the history left by the previous run."""
    for _ in range(2):
        output = run_example(tmp_path, str(EXAMPLES / "notebook_session.py"))
        assert "[2.0, 2.0]" in output
        assert "  11  0.08" in output
