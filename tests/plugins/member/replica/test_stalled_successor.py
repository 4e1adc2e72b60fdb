"""A leader that shuts down does not depend on its first choice of a successor."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest import mock

import pytest

from tests.support.members.nodes import TIMEOUT_S, make_urls, open_node


@pytest.mark.slow
async def test_each_successor_is_tried_once(tmp_path: Path) -> None:
    """If no member accepts the leadership, the leader asks two and then closes."""
    urls = make_urls("a", "b", "c")
    nodes = await asyncio.gather(*(open_node(tmp_path, name, urls) for name in urls))
    try:
        async with asyncio.timeout(TIMEOUT_S):
            while not (leaders := [n for n in nodes if n.replica.is_leader]):  # noqa: ASYNC110
                await asyncio.sleep(0)
        replica, asked = leaders[0].replica, []
        others = [node.replica.member_id for node in nodes if node is not leaders[0]]
        # Whatever the load on this machine, the member stays leader and has successors.
        replica.leadership.successors = lambda: others
        replica.consensus.step = replica.consensus.tick = mock.Mock()
        replica.consensus.transfer_leader = asked.append
        await leaders[0].close()
        assert asked == others
    finally:
        await asyncio.gather(*(node.close() for node in nodes))
