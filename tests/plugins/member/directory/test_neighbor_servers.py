"""Members look for nearby stores only before they create an empty one."""

import asyncio

import pytest

from revstore.errors import ConfigError
from tests.plugins.member.directory.kills import put_once
from tests.support.members.nodes import make_urls, open_node


@pytest.mark.slow
def test_a_server_refuses_only_a_new_directory(tmp_path):
    """A store that exists already keeps starting, whatever lies in it."""

    async def serve(name):
        node = await open_node(tmp_path, name, urls[name])
        await node.close()

    urls = {name: make_urls(name) for name in ("old", "new")}
    asyncio.run(serve("old"))
    for name in urls:
        put_once(tmp_path / name / "data")
    asyncio.run(serve("old"))
    with pytest.raises(ConfigError, match="one level above the store"):
        asyncio.run(serve("new"))
    assert [path.name for path in (tmp_path / "new").iterdir()] == ["data"]
