"""Runs etcdctl, and masks the parts of its output that differ between servers."""

from __future__ import annotations

import os
import re
import signal
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from subprocess import PIPE, Popen

import msgspec

from revstore.common.closing import Closing
from tests.support.etcdctl import ENV, ETCDCTL, NO_ETCDCTL
from tests.support.process import wait_for

RUN_TIMEOUT_S = 30.0

MASKS = (
    (r"raft_term\":\d+", 'raft_term":TERM'),
    (r"\"RaftTerm\" : \d+", '"RaftTerm" : TERM'),
    (r"took = [^\s]+", "took = TIME"),
    (r"\"took\":\"[^\"]*\"", '"took":"TIME"'),
    (r"took too long \([^)]*\)", "took too long (TIME)"),
    (r"remaining\(\d+s\)", "remaining(SECONDS)"),
    (r'"TTL" : \d+(?=\n"GrantedTTL")', '"TTL" : SECONDS'),
    (r"\"ttl\":\d+,\"granted", '"ttl":SECONDS,"granted'),
)
"""Patterns that vary from run to run, and their replacements."""

STATUS_COLUMNS = frozenset(
    {"VERSION", "DB SIZE", "RAFT TERM", "RAFT INDEX", "RAFT APPLIED INDEX"}
)
"""Columns of ``endpoint status -w table`` that differ between servers."""

STATUS_FIELDS = (
    (r"\"(version)\":\"[^\"]*\"", r'"\1":"X"'),
    (r"\"(dbSize|raftIndex|raftTerm|raftAppliedIndex|dbSizeInUse)\":\d+", r'"\1":X'),
)


class Outcome(msgspec.Struct, frozen=True):
    status: int
    out: str
    errors: str
    """The error messages on stderr, without log lines."""


class EtcdctlTarget:
    """A server to run etcdctl against."""

    def __init__(self, name: str, address: str) -> None:
        self.name = name
        self.address = address
        self.variables = {"address": address}
        """Values that replace ``{name}`` in arguments; masked as NAME in the output."""

    def start(self, *args: str) -> EtcdctlProcess:
        assert ETCDCTL is not None, NO_ETCDCTL
        flags = ("--command-timeout=15s", "--dial-timeout=10s", "--endpoints={address}")
        expanded = [arg.format_map(self.variables) for arg in (*flags, *args)]
        return EtcdctlProcess([ETCDCTL, *expanded], self.mask)

    def run(self, *args: str) -> Outcome:
        with self.start(*args) as process:
            return process.wait()

    def ok(self, *args: str) -> str:
        outcome = self.run(*args)
        assert outcome.status == 0, (args, outcome)
        return outcome.out

    def mask(self, text: str) -> str:
        for name, value in sorted(self.variables.items(), key=lambda v: -len(v[1])):
            text = re.sub(rf"(?<!\w){re.escape(value)}(?!\w)", name.upper(), text)
        for pattern, replacement in MASKS:
            text = re.sub(pattern, replacement, text)
        return text


class EtcdctlProcess(Closing):
    """A running etcdctl, which is killed on close."""

    def __init__(self, command: list[str], mask: Callable[[str], str]) -> None:
        self._mask = mask
        with ExitStack() as stack:
            self._out = stack.enter_context(tempfile.TemporaryFile())
            process = Popen(command, stdin=PIPE, stdout=self._out, stderr=PIPE, env=ENV)
            self._process = stack.enter_context(process)
            self._cleanup = stack.pop_all()

    def close(self) -> None:
        self._process.kill()
        self._cleanup.close()

    def type(self, line: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(line.encode() + b"\n")
        self._process.stdin.flush()

    def wait_for(self, text: str) -> None:
        wait_for(lambda: text.encode() in self.output(), f"{text!r} from etcdctl")

    def output(self) -> bytes:
        """Return the raw output so far."""
        return os.pread(self._out.fileno(), os.fstat(self._out.fileno()).st_size, 0)

    def stop(self) -> Outcome:
        self._process.send_signal(signal.SIGINT)
        self._process.wait(RUN_TIMEOUT_S)
        return self.wait()

    def wait(self, stdin: str = "") -> Outcome:
        _, stderr = self._process.communicate(stdin.encode(), RUN_TIMEOUT_S)
        lines = stderr.decode(errors="backslashreplace").splitlines()
        errors = "\n".join(line for line in lines if line and not line.startswith("{"))
        out = self.output().decode(errors="backslashreplace")
        return Outcome(self._process.returncode, self._mask(out), self._mask(errors))


def table(text: str) -> list[list[str]]:
    """Return a table's cells, ignoring column widths."""
    return [
        [cell.strip() for cell in line.strip("|").split("|")]
        for line in text.splitlines()
        if line.startswith("|")
    ]


def status_table(text: str) -> list[tuple[str, ...]]:
    columns = zip(*table(text), strict=True)
    return [column for column in columns if column[0] not in STATUS_COLUMNS]


def status_json(text: str) -> str:
    for pattern, replacement in STATUS_FIELDS:
        text = re.sub(pattern, replacement, text)
    return text
