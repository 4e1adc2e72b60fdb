"""The sample data and the console of ``revstore demo``."""

from __future__ import annotations

import re

import aiohttp
import pytest

from revstore_commands.demo.samples import write_samples
from revstore_library.client.aio import connect
from tests.support.cluster import free_host
from tests.support.console import Api
from tests.support.process import REVSTORE, LoggingProcess

pytestmark = pytest.mark.slow


@pytest.mark.sample("True")
@pytest.mark.parametrize("samples", [True, False])
async def test_demo_serves_a_console(tmp_path, samples, long_run):
    """The printed address leads to a read-only console, with samples unless declined."""
    if not (samples or long_run):
        pytest.skip("runs with --long")
    command = [REVSTORE, "demo", f"--host={free_host()}", "--backends=memory"]
    command += [f"--data-dir={tmp_path / 'data'}"] + ["--no-samples"] * (not samples)
    with LoggingProcess(command, tmp_path / "log", None) as demo:
        demo.spawn()
        try:
            address = demo.wait_for_log(
                re.compile(r"console: (\S+)#token=(\S+)\n").search
            )
            async with aiohttp.ClientSession() as http:
                api = Api(http, address[1].rstrip("/"), address[2])
                assert not (await api.call("session"))["allow_writes"]
                assert ("/config/" in await api.names()) == samples
                if samples:
                    await api.cluster(lambda s: s["points"][-1].get("transactions"))
        finally:
            assert demo.stop() == 0
    assert "Traceback" not in demo.log_text


async def test_samples_leave_a_used_store_alone(server):
    """A store that has been written to gets no sample, even if it is empty now."""
    async with connect(server.url, timeout_s=60) as client:
        await client.put("/config/api", "mine")
        revision = (await client.delete(prefix="")).revision
        assert not await write_samples(client)
        assert (await client.txn()).revision == revision
