"""Runs and type-checks the examples in the documentation and in ``examples``."""

from __future__ import annotations

import os
import re
import sys
import tempfile
from pathlib import Path
from typing import Any

import pytest

import revstore
from revstore_client import admin
from tests.support.library import get_value
from tests.support.programs import run_python
from tests.support.repository import REPOSITORY

EXAMPLES = REPOSITORY / "examples"
PYRIGHT = """{
  "typeCheckingMode": "strict",
  "reportMissingTypeStubs": false,
  "reportDuplicateImport": false
}"""
SETUP = {
    "library": "store = revstore.open(':memory:')",
    "embedding": "store = revstore.open(':memory:')",
    "client": "client = revstore.connect('http://127.0.0.1:2379')",
}
TYPED_PROGRAM = """
import revstore
from revstore import Compare, Delete, Get, Operation, Put, Txn
from revstore.codecs import Json, MsgPack
from revstore.recipes import AsyncQueue, Queue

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
text = revstore.open(":memory:", codec=MsgPack(int | str)).get("a")
rows: int = store.to_arrow().num_rows
steps: list[Operation] = [Put("a", "1"), Get("a"), Txn(success=[Put("b", b"1")])]
store.plain.txn([Compare.version("a", "=", 0), Compare.value("a", "=", "1")], steps)
store.txn([Compare.value("a", "=", 1)], [Put("a", 1), Delete("b")])
store.plain.txn(success=[Put("a", object())])  # type: ignore[arg-type]
store.txn([Compare.value("a", "=", "1")])  # type: ignore[arg-type]
revstore.open("data", max_txn_op=5)  # type: ignore[call-overload]
is_owner: bool = revstore.open("data", shared=True, max_txn_ops=5).is_owner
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
    while (response := web.get("/mail")).status_code == 404:
        pass
    assert response.json() == {"port": 25}
    assert response.headers["etag"] == str(revision)
    assert web.put(f"/mail?if_revision={revision}", json={"port": 26}).status_code == 200
"""


def read_page(name: str) -> str:
    return (REPOSITORY / "docs" / f"{name}.md").read_text()


def examples(page: str) -> list[str]:
    blocks = re.findall(r"^```python\n(.*?)^```$", read_page(page), re.M | re.S)
    # After the first two, the examples in library.md form a single program.
    return [*blocks[:2], "".join(blocks[2:])] if page == "library" else blocks


def run_example(folder: Path, *arguments: str, **env: str) -> str:
    env |= {"PYTHONPATH": os.pathsep.join([str(EXAMPLES), *sys.path])}
    return run_python(*arguments, cwd=folder, env={"HOME": str(folder), **env})


@pytest.mark.slow
@pytest.mark.sample("library", "../README")
@pytest.mark.parametrize(
    "page", ["library", "embedding", "locks", "sharing", "../README"]
)
def test_examples_run_twice(tmp_path: Path, page: str) -> None:
    """Each example also runs on the directory that the page's examples have left."""
    programs = examples(page)
    assert programs
    if page == "library":
        opening = "import revstore\nstore = revstore.open('data')\n"
        programs[-1] = f"{opening}{programs[-1]}store.close()"
    for code in programs * 2:
        run_python("-c", code, cwd=tmp_path)


def test_client_page(server_urls: dict[str, str]) -> None:
    """Each example in docs/library.md runs twice, given a connected client."""
    assert len(examples("client")) >= 6
    for code in examples("client") * 2:
        with revstore.connect(server_urls["http"]) as client:
            names: dict[str, Any] = {"client": client, "revstore": revstore}
            exec(code.replace("http://127.0.0.1:2379", server_urls["http"]), names)
            if put_once := names.get("put_once"):
                client.delete("once")
                assert put_once(client, "once", b"v", 0)
                assert not put_once(client, "once", b"w", 0)
                assert get_value(client.get("once")) == b"v"


def test_client_page_names() -> None:
    """Every name and method that docs/library.md mentions exists."""
    text = read_page("client")
    for name in re.findall(r"`revstore\.client\.(\w+)`", text):
        assert name in revstore.client.__all__
    for service in (admin.Cluster, admin.Maintenance):
        (line,) = re.findall(rf"`client.{service.__name__.lower()}` has (.*)", text)
        assert set(re.findall(r"`(\w+)`", line)) <= set(dir(service))


def test_locks_page() -> None:
    """The election runs, and a former holder's write fails whoever holds the lock."""
    *_, example, election = examples("locks")
    exec(election, {})
    names: dict[str, Any] = {}
    exec(example, names)
    write = names["write_as_holder"]
    with revstore.open(":memory:") as store:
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
    for name in ("library", "embedding", "client", "locks"):
        shared = f"import revstore\n{SETUP[name]}\n" if name in SETUP else ""
        for number, code in enumerate(examples(name)):
            (tmp_path / f"{name}{number}.py").write_text(shared + code)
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
    assert {"revstore_embedded", "revstore_server"}.isdisjoint(modules)
    assert {"google.protobuf", "msgspec", "asyncio"}.isdisjoint(modules)
    assert set(revstore.__all__) == set(dir(revstore))
    assert all(getattr(revstore, name) is not None for name in revstore.__all__)


@pytest.mark.slow
@pytest.mark.sample("embedded")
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
