"""``ctl`` on a store whose history has the gaps of two restores."""

import re
from itertools import chain

import pytest

import revstore
from revstore import aio
from revstore.errors import CompactedError
from revstore_commands.ctl.queries.events import read_events
from revstore_commands.ctl.queries.history import key_history
from revstore_commands.ctl.queries.readable import readable_runs
from revstore_commands.ctl.queries.reading import revision_bounds
from revstore_commands.ctl.queries.usage import measure_usage
from tests.support.server import start_server

pytestmark = pytest.mark.slow

KEY = b"k", b""


@pytest.fixture
def restored(tmp_path):
    """A server's URL, its three runs of revisions, and those that wrote the key."""
    runs, writes, backup = [], [], tmp_path / "backup.db"
    for number in range(3):
        path = tmp_path / f"{number}"
        if number:
            revstore.restore(backup, path, backend="memory")
        with revstore.open(path, backend="memory") as store:
            first = store.revision
            writes += [store.put("k", "v").revision for _ in range(3)]
            runs.append(range(first, store.revision + 1))
            store.backup(backup)
    with start_server("memory", path) as server:
        yield server.url, runs, writes


async def test_queries_after_each_compaction(restored):
    """They find all that is left, whether it ends before, within or after a gap."""
    url, runs, writes = restored
    existing = [*chain(*runs)]
    skipped = [runs[0].stop, 10**9, runs[1].stop, runs[2].start - 1]
    async with aio.connect(url, timeout_s=60) as client:
        for compacted in sorted(existing + skipped):
            await client.compact(compacted)
            left = [revision for revision in existing if revision >= compacted]
            assert await revision_bounds(client, KEY) == (left[0], left[-1])
            found_runs = await readable_runs(client, KEY, left[0], left[-1])
            assert [*chain(*found_runs)] == left
            kept = [n for n in writes if n <= left[0]][-1:]
            kept += [n for n in writes if n > left[0]]
            found = await key_history(client, b"k")
            assert [pair.mod_revision for pair in found.versions] == kept[::-1]
            usage = await measure_usage(client)
            assert (usage.root.history_versions, usage.notes) == (len(kept) - 1, [])


async def test_history_from_each_revision(restored):
    """Only a start whose predecessor was skipped too is refused."""
    url, runs, writes = restored
    async with aio.connect(url, timeout_s=60) as client:

        async def changes(first):
            blocks = read_events(client, KEY, first, writes[-1])
            return [event.kv.mod_revision async for block in blocks for event in block]

        for after in chain(*runs):
            assert await changes(after + 1) == [n for n in writes if n > after]
        with pytest.raises(CompactedError):
            await changes(runs[0].stop + 1)
        for since in (*chain(*runs), runs[0].stop, 10**9, runs[1].stop + 1):
            usage = await measure_usage(client, since=since)
            assert usage.root.history_versions == sum(n >= since for n in writes[1:])


def test_commands_across_the_gaps(restored, cli):
    """A revert can start at a restored revision, and an error names no skipped one."""
    url, runs, _ = restored
    ctl = cli.ctl(url)
    ctl.out(f"revert k --to-revision {runs[0][-1]} --until {runs[1][-1]} --dry-run")
    named = re.findall(r"(\d+) to (\d+)", ctl.error("diff k --from 100"))
    assert [range(int(first), int(last) + 1) for first, last in named] == runs


def test_bounds_for_a_user_who_may_not_watch(restored, cli):
    """A limit on watchers does not keep the error from naming revisions."""
    url, runs, _ = restored
    ctl = cli.ctl(url)
    for line in (
        f"compaction {runs[2][1]}",
        *("user add root:r", "user grant-role root root", "user add ann:a"),
        *(
            "role add all",
            "role grant-permission all read k",
            "user grant-role ann all",
        ),
        *("limit set ann --watchers 0", "auth enable"),
    ):
        assert ctl.run(line)[0] == 0, line
    readable = f"revisions {runs[2][1]} to {runs[2][-1]} can be read"
    assert readable in ctl.error("history k --rev 2 --user ann:a")
