"""The output ``systemd/journal``, with a socket of the test's own as the journal."""

from __future__ import annotations

import json
import logging
import socket
from tempfile import TemporaryDirectory

import pytest

from revstore.common import log_journal, logs

PRIORITIES = {"debug": 7, "info": 6, "warn": 4, "error": 3, "panic": 2, "fatal": 2}
log = logging.getLogger("revstore.test")


@pytest.fixture
def journal(monkeypatch):
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    with TemporaryDirectory(dir="/tmp") as folder, listener:
        monkeypatch.setattr(log_journal, "SOCKET", f"{folder}/journal")
        listener.bind(log_journal.SOCKET)
        listener.settimeout(60)
        yield listener


def receive(journal):
    """Return the fields of the next entry, parsed as journald does."""
    data, fields = journal.recv(1 << 16), []
    while data:
        line, _, data = data.partition(b"\n")
        name, is_text, value = line.partition(b"=")
        if not is_text:
            end = 8 + int.from_bytes(data[:8], "little")
            assert data[end : end + 1] == b"\n"
            value, data = data[8:end], data[end + 1 :]
        fields.append((name.decode(), value.decode()))
    assert len(fields) == len(dict(fields))
    return dict(fields)


@pytest.mark.parametrize("level", logs.LEVELS)
def test_priority(journal, level):
    """Each level has the priority that etcd gives it."""
    with logs.setup("debug", "json", [logs.JOURNAL]):
        log.log(logs.LEVELS[level], "text")
        entry = receive(journal)
    assert json.loads(entry.pop("MESSAGE"))["level"] == level
    expected = {"SYSLOG_IDENTIFIER": "revstore", "PACKAGE": "cli"}
    assert entry == {"PRIORITY": f"{PRIORITIES[level]}", **expected}


def test_several_lines_are_one_entry(journal):
    """Text after a line break stays in the message."""
    with logs.setup("info", "console", [logs.JOURNAL]):
        log.warning("caf\u00e9\n\nPRIORITY=0")
        entry = receive(journal)
    assert entry["PRIORITY"] == "4"
    assert entry["MESSAGE"].endswith("\tcaf\u00e9\n\nPRIORITY=0")


def test_stderr_is_the_fallback(journal, capsys):
    """A line that the journal does not take is not lost."""
    journal.close()
    with logs.setup("info", "json", [logs.JOURNAL]):
        log.info("text")
    assert json.loads(capsys.readouterr().err)["msg"] == "text"
