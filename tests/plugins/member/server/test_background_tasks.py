"""A member stops, and says why, when one of its background tasks fails."""

import asyncio

import pytest

from revstore.errors import Unavailable
from revstore_features.integrity.identity.monitor import IdentityMonitor
from revstore_member.server.apply_rules import RulesMonitor
from revstore_member.server.old_releases import ReleaseCheck
from tests.support.members.nodes import TIMEOUT_S, make_urls, open_node


@pytest.mark.parametrize("component", [IdentityMonitor, ReleaseCheck, RulesMonitor])
async def test_failed_task_stops_the_member(component, tmp_path, monkeypatch, caplog):
    """Two of these tasks run before the member serves, and one afterwards."""

    has_failed = asyncio.Event()

    async def run(*_):
        asyncio.get_running_loop().call_later(0, has_failed.set)
        raise KeyError("planted")

    async def serve_until_stopped():
        node = await open_node(tmp_path, "a", make_urls("a"))
        try:
            await has_failed.wait()
            assert node.replica.stopped
        finally:
            await node.close()
        raise Unavailable("stopped")

    monkeypatch.setattr(component, "run", run)
    with pytest.raises(Unavailable, match="stopped"):
        await asyncio.wait_for(serve_until_stopped(), TIMEOUT_S)
    [record] = [r for r in caplog.records if r.message == "stopped after a failure"]
    assert record.exc_info[1].args == ("planted",)
