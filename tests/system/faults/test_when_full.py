"""A cluster with ``--when-full=compact`` takes overwrites for ever, unattended."""

import os
import socket
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Event

import psutil
import pytest

import revstore
from revstore.errors import ApiError, LimitError, RevstoreError
from tests.support.cluster import Cluster
from tests.support.servers.members import call, until
from tests.support.servers.raw_http import post
from tests.system.faults.churn.usage import file_sizes

QUOTA = 16 << 20
VALUE_BYTES = 500_000
WRITERS = 6
WATCH = b'{"create_request": {"key": "AA==", "range_end": "AA=="}}'
STALLS = post("/v3/watch", WATCH), post("/v3/maintenance/snapshot", b"")
GROWTH_MAX = 1.3
BACKEND_QUOTAS_MAX = 6
"""A stalled backup may keep four quotas of old files, beside a merge."""


class Writers:
    """Overwrite one key each, as fast as the members allow."""

    def __init__(self):
        self.is_done = Event()
        self.acknowledged = [0] * WRITERS
        self.errors = []

    def run(self, number, url):
        with revstore.connect(url, timeout_s=120) as client:
            while not self.is_done.is_set():
                try:
                    client.put(f"busy/{number}", os.urandom(VALUE_BYTES))
                    self.acknowledged[number] += 1
                except RevstoreError as error:  # Its member may be restarting.
                    self.errors.append(error)
                    self.is_done.wait(0.1)

    def refusals(self):
        return [error for error in self.errors if isinstance(error, LimitError)]

    def wait_for(self, quotas):
        count = quotas * QUOTA / VALUE_BYTES
        until(lambda: sum(self.acknowledged) >= count or self.refusals(), "the writes")
        assert not self.refusals()


def stall_readers(stack, member):
    """Start a watch and a backup, and read neither."""
    for request in STALLS:
        sock = stack.enter_context(socket.create_connection((member.host, 2379), 60))
        sock.sendall(request)
        assert sock.recv(12) == b"HTTP/1.1 200"


def try_backup(client, path):
    """A member ends a backup that a busy machine has slowed down, like a stalled one."""
    try:
        return client.backup(path)
    except ApiError as error:
        if "outgrew its quota" not in error.message:
            raise


def measure(member):
    memory = psutil.Process(member.pid).memory_info()
    backend = member.data_dir / "member" / member.backend
    return Counter(
        backend=sum(file_sizes(backend).values()),
        files=sum(file_sizes(member.data_dir).values()),
        memory=memory.rss - memory.shared,
    )


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_overwrites_never_fill_the_cluster(tmp_path, long_run):
    """A hundred quotas, with restarts, stalled watchers and stalled backups."""
    quotas = 100 if long_run else 6
    flags = ["--when-full=compact", f"--quota-backend-bytes={QUOTA}"]
    writers = Writers()
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(tmp_path, flags=flags))
        cluster.start()
        members = list(cluster.members.values())
        pool = stack.enter_context(ThreadPoolExecutor(WRITERS))
        stack.callback(writers.is_done.set)
        urls = [member.client_url for member in members] * 2
        running = [pool.submit(writers.run, *each) for each in enumerate(urls)]
        # The last fifth has no restart, so that a leak would show.
        restarts = (
            {15: "a", 25: "b", 35: "c", 55: "b", 65: "a"} if long_run else {3: "b"}
        )
        peaks = {member.name: [Counter(), Counter()] for member in members}
        for written in range(1, quotas + 1):
            writers.wait_for(written)
            if written in (2, 70):
                for member in members:
                    stall_readers(stack, member)
            if written in restarts:
                member = cluster.members[restarts[written]]
                member.kill()
                member.spawn()
                cluster.await_ready(member)
            for member in members:
                peaks[member.name][written > quotas // 2] |= measure(member)
        with revstore.connect(members[0].client_url, timeout_s=120) as client:
            until(lambda: try_backup(client, tmp_path / "backup.db"), "a backup")
        writers.is_done.set()
        for each in running:
            each.result()
        assert not writers.refusals()
        assert "alarms" not in call(members[0], "maintenance/alarm")
        logs = "".join(member.log_text for member in members)
        assert "discarded the oldest history" in logs
        print(f"{sum(writers.acknowledged)} writes, {len(writers.errors)} retried")  # noqa: T201
        for name, (early, late) in peaks.items():
            mib = {what: (early[what] >> 20, late[what] >> 20) for what in late}
            print(f"{name}: MiB at most, in each half: {mib}")  # noqa: T201
        for early, late in peaks.values():
            assert late["backend"] < BACKEND_QUOTAS_MAX * QUOTA
            if long_run:
                assert late["files"] < GROWTH_MAX * early["files"]
                assert late["memory"] < GROWTH_MAX * early["memory"]
