"""Each coroutine injects a fault, lets the load run, and then undoes the fault."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import subprocess
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from random import Random

from revstore import errors
from tests.support.cluster import Cluster, MemberProcess
from tests.support.faults.load import Load
from tests.support.faults.namespaces import Network

SLOW_SYNC_US = 300_000


@dataclass
class Nemesis:
    """Injects faults into a cluster under load."""

    cluster: Cluster
    load: Load
    random: Random
    _network: Network | None

    @property
    def network(self) -> Network:
        """The test network, which network faults require."""
        assert self._network is not None
        return self._network

    async def leader(self) -> MemberProcess:
        return await asyncio.to_thread(self.cluster.leader)

    async def follower(self) -> MemberProcess:
        """Return a random follower."""
        followers = await asyncio.to_thread(self.cluster.followers)
        return self.random.choice(followers)

    async def restart(self, *members: MemberProcess) -> None:
        """Restart stopped members and wait until they are ready."""
        for member in members:
            member.spawn()
        for member in members:
            await asyncio.to_thread(self.cluster.await_ready, member)

    # ----- faults

    async def kill_leader(self) -> None:
        """SIGKILL the leader and restart it later."""
        member = await self.leader()
        member.kill()
        await self.load.wait_for_successes(30)
        await self.restart(member)

    async def kill_follower(self) -> None:
        """SIGKILL a follower and restart it later."""
        member = await self.follower()
        member.kill()
        await self.load.wait_for_successes(100)
        await self.restart(member)

    async def kill_all(self) -> None:
        """SIGKILL all members at once and restart them."""
        members = list(self.cluster.members.values())
        for member in members:
            member.kill()
        await self.load.wait_for_attempts(5)
        await self.restart(*members)

    async def pause_leader(self) -> None:
        """SIGSTOP the leader until a new leader is serving, then resume it."""
        member = await self.leader()
        os.kill(member.pid, signal.SIGSTOP)
        try:
            await self.load.wait_for_successes(60)
        finally:
            os.kill(member.pid, signal.SIGCONT)
        await self.load.wait_for_successes(60)

    async def partition_leader(self) -> None:
        await self._isolate(await self.leader(), inbound=True, outbound=True)

    async def partition_follower(self) -> None:
        await self._isolate(await self.follower(), inbound=True, outbound=True)

    async def block_leader_outbound(self) -> None:
        await self._isolate(await self.leader(), inbound=False, outbound=True)

    async def block_leader_inbound(self) -> None:
        await self._isolate(await self.leader(), inbound=True, outbound=False)

    async def _isolate(
        self, member: MemberProcess, *, inbound: bool, outbound: bool
    ) -> None:
        """Cut a member off from its peers, but not from its clients."""
        peers = [peer for peer in self.cluster.members.values() if peer is not member]
        pairs = [(member.host, peer.host) for peer in peers if outbound]
        pairs += [(peer.host, member.host) for peer in peers if inbound]
        for source, target in pairs:
            self.network.block(source, target)
        try:
            await self.load.wait_for_successes(60)
        finally:
            for source, target in pairs:
                self.network.unblock(source, target)
        await self.load.wait_for_successes(60)

    async def packet_loss(self) -> None:
        """Briefly drop all traffic for each member in turn, several times."""
        for _ in range(6):
            for member in self.cluster.members.values():
                self.network.set_forwarding(member.host, False)
                await asyncio.sleep(0.03 * self.random.random())
                self.network.set_forwarding(member.host, True)
                await self.load.wait_for_attempts(3)
        await self.load.wait_for_successes(60)

    async def slow_disk(self) -> None:
        """Delay each of the leader's syncs by 300 ms."""
        member = await self.leader()
        strace = await asyncio.create_subprocess_exec(
            *("strace", "-f", "-qq", "-o", "/dev/null", "-p", str(member.pid)),
            *("-e", "trace=fdatasync,fsync"),
            *("-e", f"inject=fdatasync,fsync:delay_enter={SLOW_SYNC_US}"),
            stderr=subprocess.DEVNULL,
        )
        try:
            await self.load.wait_for_attempts(60)
        finally:
            strace.terminate()
            await strace.wait()
        await self.load.wait_for_successes(60)

    async def full_disk(self) -> None:
        """Fill a follower's disk until it raises its alarm, then free the space."""
        member = await self.follower()
        self.load.rejections.add(errors.NO_SPACE.message)
        filler = member.data_dir / "filler"
        with filler.open("wb") as file:
            free = shutil.disk_usage(member.data_dir).free
            os.posix_fallocate(file.fileno(), 0, max(free - 64 * 1024, 4096))
        others = [each for each in self.cluster.running() if each is not member]

        async def has_alarm() -> bool:
            listed = asyncio.to_thread(self.cluster.ctl, "alarm", "list", on=others)
            return "NOSPACE" in await listed

        async with asyncio.timeout(60):
            while member.returncode is None and not await has_alarm():
                await self.load.poll()
        await self.load.wait_for_attempts(50)
        filler.unlink()
        async with asyncio.timeout(120):
            while member.returncode is not None or await has_alarm():
                if member.returncode is not None:
                    # The disk has filled in the middle of a flush.
                    assert member.returncode == 1, member.run_log_text[-2000:]
                    await self.restart(member)
        await self.load.wait_for_successes(60)

    async def transfer_leadership(self) -> None:
        """Transfer leadership a few times."""
        for _ in range(3):
            leader, target = await self.leader(), await self.follower()
            await asyncio.to_thread(
                self.cluster.ctl, "move-leader", target.member_id, on=leader
            )
            await self.load.wait_for_successes(30)


Fault = Callable[[Nemesis], Awaitable[None]]

PROCESS_FAULTS: tuple[Fault, ...] = (
    Nemesis.kill_leader,
    Nemesis.pause_leader,
    Nemesis.kill_follower,
    Nemesis.transfer_leadership,
    Nemesis.kill_all,
)
NETWORK_FAULTS: tuple[Fault, ...] = (
    Nemesis.partition_leader,
    Nemesis.block_leader_outbound,
    Nemesis.partition_follower,
    Nemesis.block_leader_inbound,
    Nemesis.packet_loss,
)
