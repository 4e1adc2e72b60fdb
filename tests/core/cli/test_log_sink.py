"""Log outputs that are stuck or failing."""

from __future__ import annotations

import json
import logging
import os
import select
import subprocess
import threading
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from revstore.common import log_sink, logs
from revstore.common.log_sink import LogSink
from tests.support.etcd import free_ports
from tests.support.process import REVSTORE, STOP_S, wait_for


class FaultyOutput:
    """Blocks until ``release`` is set, and fails while ``is_full``."""

    def __init__(self) -> None:
        self.release = threading.Event()
        self.is_full = False
        self.lines: list[dict[str, object]] = []

    def write(self, data: bytes) -> None:
        self.release.wait()
        if self.is_full:
            raise OSError("No space left on device")
        self.lines.append(json.loads(data))

    def close(self) -> None:
        pass


def make_sink(output: FaultyOutput) -> LogSink:
    sink = LogSink(output)
    sink.setFormatter(logs.JsonFormatter())
    return sink


def log(sink: LogSink, message: str) -> None:
    sink.handle(logging.makeLogRecord({"msg": message, "levelno": logging.INFO}))


def test_stuck_output_drops_and_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    """The queue is bounded and keeps its order, and a warning counts the rest."""
    monkeypatch.setattr(log_sink, "QUEUE_BYTES_MAX", 5000)
    output = FaultyOutput()
    with closing(make_sink(output)) as sink:
        for number in range(1000):
            log(sink, str(number))
        kept = 1000 - sink.dropped
        assert 10 < kept < 100
        output.release.set()
        wait_for(lambda: len(output.lines) > kept, "the queued lines")
    *lines, report = output.lines
    assert [line["msg"] for line in lines] == [str(number) for number in range(kept)]
    assert (report["level"], report["count"]) == ("warn", 1000 - kept)


def test_failing_output() -> None:
    """Lines that a full disk rejects are reported once it has room again."""
    output = FaultyOutput()
    output.is_full = True
    output.release.set()
    with closing(make_sink(output)) as sink:
        log(sink, "lost")
        wait_for(lambda: sink.dropped, "the failure")
        output.is_full = False
        log(sink, "written")
        wait_for(lambda: len(output.lines) == 2, "the report")
    assert [line.get("count") for line in output.lines] == [None, 1]


def post(port: int, path: str, **request: object) -> dict[str, dict[str, str]] | None:
    connection = HTTPConnection("127.0.0.1", port, timeout=60)
    with closing(connection), suppress(ConnectionError):
        connection.request("POST", path, json.dumps(request))
        response = connection.getresponse()
        return json.load(response) if response.status == 200 else None
    return None


@pytest.mark.slow
@pytest.mark.parametrize("output", ["stderr", "file"])
def test_server_with_a_stuck_output(tmp_path: Path, output: str) -> None:
    """A server whose output accepts nothing starts, serves, and stops on SIGTERM."""
    os.mkfifo(path := tmp_path / "log")
    pipe = os.open(path, os.O_RDWR | os.O_NONBLOCK)
    with suppress(BlockingIOError):
        while os.write(pipe, bytes(select.PIPE_BUF)):
            pass
    os.set_blocking(pipe, True)
    (port,) = free_ports(1)
    command = [
        *(REVSTORE, "serve", "--backend=memory", f"--data-dir={tmp_path / 'data'}"),
        f"--listen-client-urls=http://127.0.0.1:{port}",
        "--listen-peer-urls=http://127.0.0.1:0",
        f"--log-outputs={path if output == 'file' else output}",
    ]
    server = subprocess.Popen(command, stderr=pipe)
    try:
        put = wait_for(lambda: post(port, "/v3/kv/put", key="YQ=="), "the server")
        assert post(port, "/v3/kv/compaction", revision=put["header"]["revision"])
        server.terminate()
        assert server.wait(STOP_S) == 0
    finally:
        server.kill()
        server.wait()
        os.close(pipe)
