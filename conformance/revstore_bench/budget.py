"""The suite that breaks down a request's CPU time; ``python -m`` runs it too."""

from __future__ import annotations

import json
import os
import signal
import sys
from contextlib import closing
from pathlib import Path

from msgspec.structs import replace

from revstore_bench.comparisons import Benchmark, wait_for_flush
from revstore_bench.measure import Sample
from revstore_bench.operations import Generator
from revstore_bench.remote import Clients, make_request
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.servers import BenchServer, wait_for
from revstore_bench.subjects import SERVER, Subject
from revstore_bench.suites import count_option, suite_command
from revstore_bench.workload import Workload

CLIENTS = 1000


def suite(flags: tuple[str, ...], small: bool, calls: int) -> list[Entry]:
    """Break down the server's CPU time per put and per get, by stage."""
    subjects = [Subject(kind, "lmdb", extra_flags=flags) for kind in ("put", "get")]
    return [(Budget(max(1, calls // 10) if small else calls), subjects)]


class Budget(Benchmark):
    """Sends the call that the subject is named after to a server with a profiler."""

    rounds_max = 3

    def __init__(self, calls: int) -> None:
        super().__init__(Comparison("budget", f"{CLIENTS} clients", SERVER, "cpu_us"))
        self._calls = calls
        self._files: dict[str, Path] = {}

    def set_up(self, subject: Subject, directory: Path) -> None:
        self.workload = Workload(mix={subject.name: 1}, value_bytes=100)
        file = self._files[subject.name] = directory / "profile.json"
        program = sys.executable, "-m", "revstore_bench.budget_server", str(file)
        super().set_up(replace(subject, program=program), directory)

    def sample(self, subject: Subject) -> Sample:
        (member,) = self.clusters[subject.name].members
        calls = self._calls
        operations = Generator(self.tasks[subject.name].workload).take(calls)
        requests = [make_request(operation, 1, 0) for operation in operations]
        with closing(Clients(member.port, CLIENTS)) as clients:
            before = self._totals(subject, member)
            clients.run(requests)
            after = self._totals(subject, member)
        used_s = {stage: s - before.get(stage, 0) for stage, s in after.items()}
        sample = {f"cpu_us during {k}": s * 1e6 / calls for k, s in used_s.items()}
        return {"cpu_us": sum(sample.values()), **sample}

    def _totals(self, subject: Subject, member: BenchServer) -> dict[str, float]:
        wait_for_flush(subject)
        (file := self._files[subject.name]).unlink(missing_ok=True)
        os.kill(member.pid, signal.SIGUSR2)
        wait_for("the profile", file.exists)
        return dict(json.loads(file.read_text()))


size = count_option("--calls", 30_000, "Calls per sample.")
command = suite_command("budget", suite, size)

if __name__ == "__main__":
    command()
