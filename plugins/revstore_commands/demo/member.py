"""One server process of the demo."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from revstore.client.raw import STATUS
from revstore.errors import RevstoreError
from revstore.interfaces.channel import ChannelOptions
from revstore.interfaces.transport import Transport
from revstore.proto import rpc_pb2

STATUS_TIMEOUT_S = 0.5
STOP_TIMEOUT_S = 20.0


class DemoMember:
    """A server process, and a channel for polling its status."""

    def __init__(
        self,
        data_dir: Path,
        backend: str,
        host: str,
        port: int,
        environment: dict[str, str] | None = None,
    ) -> None:
        self._environment = environment
        self.name = data_dir.name
        self.backend = backend
        self.data_dir = data_dir
        self.log_path = data_dir.with_suffix(".log")
        self.client_url = f"http://{host}:{port}"
        self.tcp_url = f"tcp://{host}:{port - 1}"
        self.peer_url = f"http://{host}:{port + 1}"

    async def start(self, transport: Transport, cluster_flags: list[str]) -> None:
        self._channel = transport.open_channel(self.tcp_url, ChannelOptions())
        self._command = [
            *(sys.executable, "-m", "revstore", "serve", *cluster_flags),
            "--log-format=console",
            f"--name={self.name}",
            f"--data-dir={self.data_dir}",
            f"--backend={self.backend}",
            f"--listen-client-urls={self.client_url},{self.tcp_url}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
        ]
        await self.spawn()

    async def spawn(self) -> None:
        """Start the process, on the data that an earlier one has left."""
        with self.log_path.open("ab") as log:
            # A new session shields members from Ctrl-C, so we can stop them one by one.
            self.process = await asyncio.create_subprocess_exec(
                *self._command,
                stdout=log,
                stderr=log,
                env=self._environment,
                start_new_session=True,
            )

    async def status(self) -> rpc_pb2.StatusResponse | None:
        """Return the member's status, or None if it does not respond."""
        try:
            data = await self._channel.unary(
                STATUS.path, b"", timeout_s=STATUS_TIMEOUT_S
            )
        except RevstoreError:
            return None
        return STATUS.response.FromString(data)

    async def stop(self) -> None:
        await self._channel.close()
        if self.process.returncode is None:
            self.process.terminate()
            try:
                await asyncio.wait_for(self.process.wait(), STOP_TIMEOUT_S)
            except TimeoutError:
                self.process.kill()
                await self.process.wait()
