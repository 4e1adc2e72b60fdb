"""The guide to finding load works as typed, against a server that has some."""

import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

import pytest

import revstore
from tests.support.etcdctl import ETCDCTL, NO_ETCDCTL
from tests.support.manual import follow, opening, page, steps
from tests.support.process import REVSTORE, run_command
from tests.support.server import start_server

GUIDE = "load.md"
PASSWORD = "secret"
ROOT = f"root:{PASSWORD}"

pytestmark = pytest.mark.slow


@contextmanager
def busy_key(url, **login):
    """Rewrite one key until the block ends."""
    done = Event()

    def write():
        with revstore.connect(url, timeout_s=60, **login) as client:
            while not done.is_set():
                client.put("/app/locks/a", "x")

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            done.set()
            writer.result()


def add_users(url):
    with revstore.connect(url, timeout_s=60) as client:
        client.auth.add_role("root")
        for name in ("root", "report"):
            client.auth.add_user(name, PASSWORD)
            client.auth.grant_role(name, "root")
        client.auth.enable()


def address_of(user, url):
    command = ("ctl", "clients", "-w", "json", "--endpoints", url, "--user", ROOT)
    patience = ("--dial-timeout", "60s", "--command-timeout", "60s")
    rows = json.loads(run_command(REVSTORE, *command, *patience))["connections"]
    (address,) = (row["address"] for row in rows if row["user"] == user)
    return address


def header(text, first_column):
    """Return the column names of the table that starts with this one."""
    return re.search(rf"(?m)^ *{first_column} .*", text)[0].split()


def test_opening(tmp_path):
    """Both commands print their report and end, when they are not on a terminal."""
    with start_server("lmdb", tmp_path / "data") as server:
        top, clients = follow(opening(GUIDE), tmp_path, ETCDCTL_ENDPOINTS=server.url)
    assert "1/1 members" in top
    assert header(clients, "MEMBER") == header(page(GUIDE), "MEMBER")


@pytest.mark.long
@pytest.mark.skipif(ETCDCTL is None, reason=NO_ETCDCTL)
@pytest.mark.skipif(shutil.which("jq") is None, reason="jq is not installed")
def test_whole_guide(tmp_path):
    """The user is found, limited and disconnected, and both logs name its calls."""
    text = page(GUIDE).replace("disconnect 10.0.0.9:47878", "disconnect $ADDRESS")
    text = text.replace("report@10.0.0.9:47878", "report@...")
    with start_server(
        "lmdb",
        tmp_path / "data",
        log_path=tmp_path / "server.log",
        name="a",
        audit_log=tmp_path / "audit.log",
        warning_unary_request_duration="1us",
    ) as server:
        url = server.url
        add_users(url)
        with (
            revstore.connect(
                url, user="report", password=PASSWORD, timeout_s=60
            ) as app,
            app.watch("/jobs"),
        ):
            app.put("/app/config", "on")
            app.delete(prefix="/app/")
            address = address_of("report", url)
            with busy_key(url, user="root", password=PASSWORD):
                variables = {"ETCDCTL_ENDPOINTS": url, "ETCDCTL_USER": ROOT}
                outputs = follow(text, tmp_path, ADDRESS=address, **variables)

    def printed_by(part):
        typed = zip(steps(text), outputs, strict=True)
        return next(output for (command, _), output in typed if part in command)

    for first_column in ("METHOD", "PREFIX", "KEY"):
        assert header(printed_by("ctl top"), first_column) == header(text, first_column)
    assert "/app/locks/a" in json.loads(printed_by(".keys[0]"))["label"]
    assert json.loads(printed_by('"delete"'))[1:] == ["report", address]
    assert json.loads(printed_by('"delete-range"'))["key"] == "/app/"
    slow = [json.loads(line) for line in printed_by("request stats").splitlines()]
    assert any(all(row) and row[1] == address for row in slow)
