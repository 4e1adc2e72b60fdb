"""PgBouncer and Pgpool-II on loopback, and the routes that members can take."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from revstore.common.ports import reserve_port
from revstore_postgres.temporary import USER, LocalServer
from tests.plugins.postgres.support import url_at
from tests.support.process import wait_for

ROUTES = ("direct", "pgbouncer-session", "pgbouncer-transaction", "pgpool")


class Pooler:
    """A pooler's process, with its files in a directory of its own."""

    def __init__(self, program: str) -> None:
        self.program = shutil.which(program, path=f"{os.environ['PATH']}:/usr/sbin")
        if self.program is None:
            pytest.skip(f"{program} is not installed")
        self._account = "nobody" if os.geteuid() == 0 else None
        self._files = TemporaryDirectory(prefix=f"{program}-")
        self.directory = Path(self._files.name)
        self.port = reserve_port()
        self.arguments: list[object] = []
        self._process: subprocess.Popen | None = None

    def write(self, name: str, text: str) -> Path:
        (path := self.directory / name).write_text(text)
        if self._account is not None:
            shutil.chown(self.directory, self._account)
            shutil.chown(path, self._account)
        return path

    def start(self) -> None:
        with (self.directory / "log").open("a") as log:
            self._process = process = subprocess.Popen(
                [self.program, *map(str, self.arguments)],
                stdout=log,
                stderr=log,
                cwd="/",
                user=self._account,
                start_new_session=True,
            )

        def is_listening() -> bool:
            assert process.poll() is None, (self.directory / "log").read_text()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        wait_for(is_listening, f"{self.program} to listen")

    def stop(self) -> None:
        if self._process is not None:
            self._process.send_signal(self.stop_signal)
            self._process.wait(60)

    def close(self) -> None:
        self.stop()
        self._files.cleanup()


class PgBouncer(Pooler):
    stop_signal = signal.SIGKILL

    def __init__(self, server: LocalServer, port: int, mode: str, **settings) -> None:
        super().__init__("pgbouncer")
        settings |= {
            "listen_addr": "127.0.0.1",
            "listen_port": self.port,
            "unix_socket_dir": "",
            "auth_type": "any",
            "pool_mode": mode,
            "server_login_retry": 1,
            "server_round_robin": 1,  # Consecutive statements get different backends.
        }
        target = f"host=127.0.0.1 port={port} user={USER} password={server.password}"
        lines = [f"{name} = {value}" for name, value in settings.items()]
        text = "\n".join(["[databases]", f"postgres = {target}", "[pgbouncer]", *lines])
        self.arguments = [self.write("pgbouncer.ini", text)]
        self.start()


class Pgpool(Pooler):
    """Sends every query that it can to the last port. Restart it after a failover."""

    stop_signal = signal.SIGINT  # Lets it free its shared memory.

    def __init__(self, server: LocalServer, ports: Sequence[int]) -> None:
        super().__init__("pgpool")
        places = ("socket_dir", "pcp_socket_dir", "wd_ipc_socket_dir", "logdir")
        settings = dict.fromkeys(places, self.directory) | {
            "backend_clustering_mode": "streaming_replication",
            "listen_addresses": "127.0.0.1",
            "port": self.port,
            "pcp_listen_addresses": "127.0.0.1",
            "pcp_port": reserve_port(),
            "pid_file_name": self.directory / "pid",
            "pool_passwd": self.write("passwords", f"{USER}:TEXT{server.password}\n"),
            "num_init_children": 24,
            "sr_check_user": USER,
            "sr_check_password": server.password,
            "sr_check_database": "postgres",
            "failover_on_backend_error": "off",
        }
        for number, port in enumerate(ports):
            settings[f"backend_hostname{number}"] = "127.0.0.1"
            settings[f"backend_port{number}"] = port
            settings[f"backend_weight{number}"] = 1000**number
            settings[f"backend_flag{number}"] = "DISALLOW_TO_FAILOVER"
        text = "".join(f"{name} = '{value}'\n" for name, value in settings.items())
        files = "-f", self.write("pgpool.conf", text), "-F", self.write("pcp.conf", "")
        self.arguments = ["-n", "-D", *files]
        self.start()


class Route:
    """One of ``ROUTES`` to the servers at ``ports``, which share a password."""

    def __init__(
        self, name: str, server: LocalServer, ports: Sequence[int], stack: ExitStack
    ) -> None:
        self.pgpool = None
        if name == "pgpool":
            self.pgpool = stack.enter_context(closing(Pgpool(server, ports)))
            ports = [self.pgpool.port]
        elif mode := name.partition("-")[2]:
            poolers = (closing(PgBouncer(server, port, mode)) for port in ports)
            ports = [stack.enter_context(pooler).port for pooler in poolers]
        self.url = url_at(server, *ports)

    def reload(self) -> None:
        """Take notice of a failover."""
        if self.pgpool is not None:
            self.pgpool.stop()
            self.pgpool.start()
